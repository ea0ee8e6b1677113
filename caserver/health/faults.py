"""The one shape of a fault inside a server. Every part reports it; the verdict, ``/v1/status/ready`` and the logs show it."""

from __future__ import annotations

from typing import NamedTuple

from caserver.errors import CaserverError
from caserver.remedies import Remedy


class Fault(NamedTuple):
    """Something that is wrong now."""

    code: str  # a row of ``codes``
    reason: str  # what the evidence shows, without advice
    remedy: Remedy | None = None  # if the part knows a more exact one than the row of the code
    subject: str = ""  # the ID of a root or a cleanup
    lasted: float = 0.0  # seconds without a success in between; only a code with a grace needs it

    @classmethod
    def of(cls, code: str, cause: Exception | str, effect: str = "") -> Fault:
        """Return the fault that an error has caused, with the remedy of that error."""
        reason, remedy = (cause.bare_detail, cause.remedy) if isinstance(cause, CaserverError) else (str(cause), None)
        return cls(code, f"{effect}: {reason}" if effect else reason, remedy)

    @property
    def text(self) -> str:
        """The reason with its own remedy, for a reader that gets only one sentence."""
        return f"{self.reason}; {self.remedy}" if self.remedy else self.reason

    @property
    def command(self) -> str:
        """The command in ``text``, if it completes the repair."""
        return self.remedy.command if self.remedy else ""
