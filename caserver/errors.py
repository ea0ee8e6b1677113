"""Errors that may reach a caller.

Their texts are written for the caller and never hold a key, a token or a secret. ``api.status`` maps them to status
codes. Between servers an error travels as ``kind`` and ``detail``; ``from_kind`` raises it again as the same class.
Programs decide by the ``code`` of an error and its ``values``, never by its text.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from typing import Self

from caserver.remedies import Remedy, outside, run

COMMANDS = "commands"  # a value of any error or note: the commands in its remedy; an error has one in each line


class ErrorCode(StrEnum):
    """The stable name of an error. A row has the name, its meaning, and the values that always come with it."""

    meaning: str
    required: tuple[str, ...]

    def __new__(cls, value: str, meaning: str = "", *required: str) -> Self:
        """Make a member from its row."""
        member = str.__new__(cls, value)
        member._value_ = value
        member.meaning = meaning
        member.required = required
        return member

    INVALID_REQUEST = "InvalidRequest", "The request is wrong, or a parameter names an unknown object."
    INVALID_QUERY = "InvalidQuery", "A query option or a header is invalid."
    INVALID_CSR = "InvalidCSR", "The CSR is malformed, or asks for another identity."
    INVALID_CONFIG = "InvalidConfig", "The configuration is invalid, or this change of the CA is not possible."
    INVALID_ARCHIVE = "InvalidArchive", "This cluster cannot restore the file."
    WRONG_RESET_INDEX = "WrongResetIndex", "The file that allows another bootstrap has a wrong index.", "reset_index"
    UNREADABLE_FRAME = "UnreadableFrame", "The request does not fit into a message between servers."
    TOO_LARGE = "TooLarge", "The request is too large."
    REQUEST_TIMEOUT = "RequestTimeout", "The request has arrived too slowly."
    MISDIRECTED = "Misdirected", "The host name does not belong to this server."
    UNKNOWN_ROUTE = "UnknownRoute", "This server does not have the path."
    METHOD_NOT_ALLOWED = "MethodNotAllowed", "The path does not have the method."
    NOT_FOUND = "NotFound", "The object does not exist."
    UNKNOWN_TOKEN = "UnknownToken", "The caller's token, or the token or policy that it asks for, does not exist."
    TOKEN_REQUIRED = "TokenRequired", "No token was sent, and the anonymous token lacks a permission.", "permission"
    MISSING_PERMISSION = "MissingPermission", "The token lacks a permission.", "accessor", "permission"
    LOGIN_REFUSED = "LoginRefused", "The login or the join was refused."
    UNTIMELY_PROOF = "UntimelyProof", "The proof of a host needs another time, in epoch seconds.", "next_proof"
    BOOTSTRAP_DONE = "BootstrapDone", "The first management token was already created.", "reset_index"
    PERMISSION_DENIED = "PermissionDenied", "Access was refused for another reason."
    ACL_DISABLED = "ACLDisabled", "ACLs are disabled."
    CONNECT_DISABLED = "ConnectDisabled", "This cluster has no CA."
    RATE_LIMITED = "RateLimited", "There are too many requests."
    CONFLICT = "Conflict", "The present state does not allow the change."
    NAME_BARRED = "NameBarred", "The host with this name was revoked, deleted or renamed, and not readmitted.", "name"
    NO_LEADER = "NoLeader", "No leader was found in time."
    NOT_INITIALIZED = "NotInitialized", "The CA has no active root yet."
    NOT_COMMITTED = "NotCommitted", "The change was not made, and never will be."
    OUTCOME_UNKNOWN = "OutcomeUnknown", "The change may have been made; read before you repeat it."
    PROVIDER_UNAVAILABLE = "ProviderUnavailable", "The provider did not answer, is sealed, or failed."
    PROVIDER_REFUSED = "ProviderRefused", "The provider refused the request."
    UNHEALTHY = "Unhealthy", "A check of health has failed; the body is its document."
    UNAVAILABLE = "Unavailable", "The operation is not possible now; a retry may help."
    RELOAD_FAILED = "ReloadFailed", "The new settings have faults; the server keeps the old ones."
    OTHER = "Other", "Any other failure, such as an internal error."


def known_code(name: str, values: Mapping[str, str]) -> ErrorCode | None:
    """Return a code that was received; None if it belongs to a later release, or if one of its values is missing."""
    try:
        code = ErrorCode(name)
    except ValueError:
        return None
    return code if all(required in values for required in code.required) else None


class CaserverError(Exception):
    """A failure that is reported to the caller; ``detail`` is the text."""

    code = ErrorCode.OTHER

    def __init__(self, detail: str) -> None:
        super().__init__(detail)
        self.detail = str(detail)  # a ``Note`` would travel as an object
        self.values: dict[str, str] = {}
        self.bare_detail = self.detail  # without the remedy
        self.remedy: Remedy | None = None  # it stays on this server; callers get it as a part of the text

    def with_remedy(self, remedy: Remedy) -> Self:
        """End the text with this remedy, in place of a former one. A finding of health shows the two parts separately."""
        self.remedy = remedy
        self.values = {name: value for name, value in self.values.items() if name != COMMANDS}
        if remedy.commands:
            self.values |= {COMMANDS: "\n".join(remedy.commands)}
        self.detail = f"{self.bare_detail}; {remedy}"
        self.args = (self.detail,)
        return self

    @classmethod
    def like(cls, cause: CaserverError, heading: str = "") -> Self:
        """Return an error of this class with the text and the remedy of ``cause``, below a ``heading``."""
        error = cls(f"{heading}: {cause.bare_detail}" if heading else cause.bare_detail)
        return error.with_remedy(cause.remedy) if cause.remedy else error

    def with_code(self, code: ErrorCode, /, **values: str) -> Self:
        """Give this error a finer code than that of its class. The caller gets the values, so each must be in the text."""
        self.code = code
        self.values = {**self.values, **values}
        return self

    @property
    def kind(self) -> str:
        """Name of the error in messages between servers. They know only the classes of this file."""
        return next(base.__name__ for base in type(self).__mro__ if base.__name__ in _KINDS)


class InvalidRequest(CaserverError):
    """The request is wrong; repeating it unchanged cannot help."""

    code = ErrorCode.INVALID_REQUEST


class InvalidQuery(InvalidRequest):
    """A query option or a header is invalid."""

    code = ErrorCode.INVALID_QUERY


class InvalidCSR(InvalidRequest):
    """The certificate signing request is malformed, has a wrong signature, or asks for another identity."""

    code = ErrorCode.INVALID_CSR


class InvalidConfig(InvalidRequest):
    """The configuration is invalid. ``detail`` has Consul's text, if there is one, then one line for each fault."""

    code = ErrorCode.INVALID_CONFIG


class InvalidArchive(InvalidRequest):
    """The file is not a snapshot that this cluster can restore; nothing was changed."""

    code = ErrorCode.INVALID_ARCHIVE


class TooLarge(InvalidRequest):
    """The request body is larger than the route allows."""

    code = ErrorCode.TOO_LARGE


class Misdirected(InvalidRequest):
    """A browser used a host name that does not belong to this server."""

    code = ErrorCode.MISDIRECTED


class PermissionDenied(CaserverError):
    """The caller's token does not allow the operation."""

    code = ErrorCode.PERMISSION_DENIED


class NotFound(CaserverError):
    """The requested object does not exist."""

    code = ErrorCode.NOT_FOUND


class RateLimited(CaserverError):
    """Too many certificate signing requests."""

    code = ErrorCode.RATE_LIMITED

    def __init__(self, detail: str, retry_after: float = 1.0) -> None:
        super().__init__(detail)
        self.retry_after = retry_after  # seconds


class Conflict(CaserverError):
    """Another change came first; nothing was changed."""

    code = ErrorCode.CONFLICT


class TrialEnded(Conflict):
    """The trial of a request has ended, and nothing was changed yet. The server of the client repeats the request."""


class ConnectDisabled(CaserverError):
    """This cluster has no CA. The text is Consul's."""

    code = ErrorCode.CONNECT_DISABLED

    def __init__(self, detail: str = "Connect must be enabled in order to use this endpoint") -> None:
        super().__init__(detail)


class ACLDisabled(CaserverError):
    """ACLs are disabled. The text is Consul's."""

    code = ErrorCode.ACL_DISABLED

    def __init__(self, detail: str = "ACL support disabled") -> None:
        super().__init__(detail)


class Unavailable(CaserverError):
    """The operation is not possible now; a retry may help."""

    code = ErrorCode.UNAVAILABLE


class NoLeader(Unavailable):
    """No leader was found in time."""

    code = ErrorCode.NO_LEADER

    def __init__(self, detail: str = "No cluster leader") -> None:
        super().__init__(detail)


class NotLeader(Unavailable):
    """This server is not the leader. The caller, another server, tries the next one."""


class DeviceBusy(NotLeader):
    """The device of the leader makes a key, and signs nothing meanwhile. The caller, another server, goes on asking."""


class NotInitialized(Unavailable):
    """The CA has no active root yet."""

    code = ErrorCode.NOT_INITIALIZED

    @classmethod
    def yet(cls, detail: str = "the CA is not initialized yet") -> Self:
        """Return the error with its remedy. Waiting alone does not end it if the configuration is wrong."""
        again = outside("try again in a moment")
        return cls(detail).with_remedy(again.otherwise(run("doctor"), "if that lasts"))


class CommitFailed(Unavailable):
    """The command was not committed, and never will be."""

    code = ErrorCode.NOT_COMMITTED


class CommitUnknown(Unavailable):
    """The command may have been committed; read the state before a retry."""

    code = ErrorCode.OUTCOME_UNKNOWN


class ProviderUnavailable(Unavailable):
    """The provider did not answer, is sealed, or failed."""

    code = ErrorCode.PROVIDER_UNAVAILABLE


class CSRRequired(Unavailable):
    """The provider signs only CSRs. A server that sent a key of its own repeats its request with a CSR."""


class ProviderRefused(CaserverError):
    """The provider refused the request."""

    code = ErrorCode.PROVIDER_REFUSED


class ReloadFailed(CaserverError):
    """The new settings have faults; the server keeps the old ones."""

    code = ErrorCode.RELOAD_FAILED


class Corrupt(Exception):
    """Stored data is damaged. The server stops and logs what to do; this error never reaches a caller."""


def _classes(root: type[CaserverError]) -> dict[str, type[CaserverError]]:
    found = {root.__name__: root}
    for child in root.__subclasses__():
        found |= _classes(child)
    return found


_KINDS = _classes(CaserverError)


def from_kind(kind: str, detail: str) -> CaserverError:
    """Return the error that another server reported; an unknown kind becomes ``Unavailable``."""
    return _KINDS.get(kind, Unavailable)(detail)
