"""How a command fails: with its action and the cause. The printer words both."""

from __future__ import annotations

from caserver.cli.frame.own_flags import with_own_flags
from caserver.cli.wording.causes import after, capitalized, lacks_only_a_leader
from caserver.cli.wording.printer import printer
from caserver.client.client import ClientError


class Phrase:
    """A part of an error that the releases may word differently; ``cli.released.phrases`` then has that wording."""

    is_dispensable = False
    may_be_unknown = False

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


class UsageError(Failure):
    """The command line is wrong. The message is printed with the usage of the command."""


class CommandFailed(Failure):
    """The command failed. The message is printed as it is."""


class ActionFailed(CommandFailed):
    """An action failed because of an exception, or for a reason that the command states."""

    def __init__(self, action: Phrase | None, cause: Exception | Phrase | str) -> None:
        super().__init__(action, cause)
        self.action = action
        self.cause = cause

    def __str__(self) -> str:
        """Return the action and its cause."""
        return worded(self.cause, self.action)


def worded(cause: Exception | Phrase | str, action: Phrase | None = None) -> str:
    """Return a cause as a part of a message. A failed request has its remedy on a second line."""
    if not isinstance(cause, ClientError):
        return after(action, _text_of(cause))
    wording = printer().failed_request(cause, action)
    lines = [wording.cause]
    if wording.remedy:
        lines.append(capitalized(wording.remedy))
    elif lacks_only_a_leader(cause):
        lines.append(f"Find out why: {with_own_flags('caserver doctor')}")
    return "\n".join(lines)


def in_one_line(error: ClientError) -> str:
    """Return why a request has failed, without a remedy."""
    wording = printer().failed_request(error, None)
    return " ".join(wording.cause.split())


def _text_of(cause: Exception | Phrase | str) -> str:
    return printer().exception(cause) if isinstance(cause, Exception) and not isinstance(cause, Failure) else str(cause)
