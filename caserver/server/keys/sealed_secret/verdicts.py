"""The line by which a server tells systemd whether it has opened its secret. `systemctl status` shows it."""

from __future__ import annotations

import re
from typing import NamedTuple

_VERDICT = re.compile(r"sealed secret (\w+) (?:opened|cannot be opened: (.+))")


class Verdict(NamedTuple):
    """The result of the server's latest attempt."""

    fingerprint: str  # of the secrets and the command that it has tried
    fault: str  # empty if they have opened


def verdict(fingerprint: str, fault: str = "") -> str:
    """Return the status of the unit."""
    result = f"cannot be opened: {' '.join(fault.split())}" if fault else "opened"
    return f"sealed secret {fingerprint} {result}".encode(errors="replace").decode()


def read_verdict(text: str) -> Verdict | None:
    """Return the verdict in the output of `systemctl show`; None if it has none."""
    found = _VERDICT.search(text)
    return Verdict(found[1], found[2] or "") if found else None
