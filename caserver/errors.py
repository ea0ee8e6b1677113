"""Errors that may reach a caller.

Their texts are written for the caller and never hold a key, a token or a secret. ``api.status`` maps them to status
codes. Between servers an error travels as ``kind`` and ``detail``; ``from_kind`` raises it again as the same class.
"""

from __future__ import annotations


class CaserverError(Exception):
    """A failure that is reported to the caller; ``detail`` is the text."""

    def __init__(self, detail: str) -> None:
        super().__init__(detail)
        self.detail = detail

    @property
    def kind(self) -> str:
        """Name of the error in messages between servers."""
        return type(self).__name__


class InvalidRequest(CaserverError):
    """The request is wrong; repeating it unchanged cannot help."""


class InvalidQuery(InvalidRequest):
    """A query option or a header is invalid."""


class InvalidCSR(InvalidRequest):
    """The certificate signing request is malformed, has a wrong signature, or asks for another identity."""


class InvalidConfig(InvalidRequest):
    """The configuration is invalid. ``detail`` has Consul's text, if there is one, then one line for each fault."""


class InvalidArchive(InvalidRequest):
    """The file is not a snapshot that this cluster can restore; nothing was changed."""


class TooLarge(InvalidRequest):
    """The request body is larger than the route allows."""


class Misdirected(InvalidRequest):
    """A browser used a host name that does not belong to this server."""


class PermissionDenied(CaserverError):
    """The caller's token does not allow the operation."""


class NotFound(CaserverError):
    """The requested object does not exist."""


class RateLimited(CaserverError):
    """Too many certificate signing requests."""

    def __init__(self, detail: str, retry_after: float = 1.0) -> None:
        super().__init__(detail)
        self.retry_after = retry_after  # seconds


class Conflict(CaserverError):
    """Another change came first; nothing was changed."""


class TrialEnded(Conflict):
    """The trial of a request has ended, and nothing was changed yet. The server of the client repeats the request."""


class ConnectDisabled(CaserverError):
    """This cluster has no CA. The text is Consul's."""

    def __init__(self, detail: str = "Connect must be enabled in order to use this endpoint") -> None:
        super().__init__(detail)


class ACLDisabled(CaserverError):
    """ACLs are disabled. The text is Consul's."""

    def __init__(self, detail: str = "ACL support disabled") -> None:
        super().__init__(detail)


class Unavailable(CaserverError):
    """The operation is not possible now; a retry may help."""


class NoLeader(Unavailable):
    """No leader was found in time."""

    def __init__(self, detail: str = "No cluster leader") -> None:
        super().__init__(detail)


class NotLeader(Unavailable):
    """This server is not the leader. The caller, another server, tries the next one."""


class DeviceBusy(NotLeader):
    """The device of the leader makes a key, and signs nothing meanwhile. The caller, another server, goes on asking."""


class NotInitialized(Unavailable):
    """The CA has no active root yet."""


class CommitFailed(Unavailable):
    """The command was not committed, and never will be."""


class CommitUnknown(Unavailable):
    """The command may have been committed; read the state before a retry."""


class ProviderUnavailable(Unavailable):
    """The provider did not answer, is sealed, or failed."""


class CSRRequired(Unavailable):
    """The provider signs only CSRs. A server that sent a key of its own repeats its request with a CSR."""


class ProviderRefused(CaserverError):
    """The provider refused the request."""


class ReloadFailed(CaserverError):
    """The new settings have faults; the server keeps the old ones."""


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
