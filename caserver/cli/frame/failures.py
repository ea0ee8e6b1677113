"""How a command fails: with its action and the cause. The printer words both."""

from __future__ import annotations

import sys

from caserver.cli.printers.causes import for_people
from caserver.cli.printers.printer import printer
from caserver.cli.printers.references import resolved, translated
from caserver.client.client import ClientError


class Phrase:
    """A part of an error that the releases may word differently; ``cli.released.phrases`` then has that wording."""

    is_dispensable = False  # it says nothing new if the command could not reach a server
    may_be_unknown = False  # the servers answer alike if they do not know its object, or the caller's token

    def __init__(self, template: str, /, **values: object) -> None:
        """``template`` is a literal for ``str.format``."""
        self.template = template
        self.values = values

    def __str__(self) -> str:
        """Return the wording of the running command's printer."""
        return printer().phrase(self.template).format_map(self.values)


class Action(Phrase):
    """What a command tries to do, such as "read the roots". It begins the message of a failure."""

    is_dispensable = True

    def __init__(self, template: str, /, **values: object) -> None:
        super().__init__(f"Cannot {template}", **values)


class ActionByID(Action):
    """An action on a token or a policy that the user has named, and that may not exist."""

    may_be_unknown = True


class Failure(Exception):
    """An error that the dispatcher prints. Its argument is a text or a ``Phrase``."""

    @property
    def message(self) -> str:
        """The text with its references, as a part of another message."""
        return super().__str__()

    def __str__(self) -> str:
        """Return the text for standard error."""
        return resolved(self.message, sys.stderr)


class UsageError(Failure):
    """The command line is wrong. The message is printed with the usage of the command."""


class CommandFailed(Failure):
    """The command failed. The message is printed as it is."""


class ActionFailed(CommandFailed):
    """An action failed because of an exception, or for a reason that the command states."""

    def __init__(self, action: Phrase | str, cause: Exception | Phrase | str) -> None:
        super().__init__(action, cause)
        self.action = action
        self.cause = cause

    @property
    def message(self) -> str:
        """The action and its cause."""
        return worded(self.cause, self.action)


def worded(cause: Exception | Phrase | str, action: Phrase | str = "") -> str:
    """Return a cause as a part of a message. A failed request has its remedy on a second line."""
    start = f"{action}: " if action else ""
    if not isinstance(cause, ClientError):
        return for_people(f"{start}{cause}")
    remedy = cause.remedy or ("find out why: caserver connect ca doctor" if "(No cluster leader)" in str(cause) else "")
    return translated(for_people(f"{start}{cause}" + (f"\n{remedy[0].upper()}{remedy[1:]}" if remedy else "")))
