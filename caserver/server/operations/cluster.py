"""Requests to the cluster: its servers, its audit trail, and restoring a snapshot."""

from __future__ import annotations

import msgspec

from caserver.common.notes import NO_NOTE, Note
from caserver.common.problems import Details
from caserver.common.text.fields import Secret
from caserver.server.acl.permissions import MANAGEMENT, OPERATOR_READ, OPERATOR_WRITE
from caserver.server.operations.request import (
    CHANGE_TIMEOUT,
    PEER_TIMEOUT,
    READ_TIMEOUT,
    STEP_TIMEOUT,
    Answer,
    Request,
    Writes,
    operation,
)

_LIST_TIMEOUT = 15.0  # seconds: the longest election timeout, then one command through the log
# Seconds. All blocking queries of a follower depend on this answer, so a timeout makes its hosts reconnect. An election or a
# dead connection ends the wait sooner.
_CONFIRM_TIMEOUT = 25.0


class ReadAt(Answer, frozen=True):
    """A server that has applied ``index`` may answer the read from its own state."""

    index: int


@operation(None, _CONFIRM_TIMEOUT, writes=Writes.NOTHING)
class ReadIndex(Request[ReadAt], frozen=True):
    """Ask which index a read needs; ``consistent`` makes the leader prove its leadership to a quorum first."""

    consistent: bool = False


class ServerStatus(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One server as the leader sees it."""

    name: str
    leader: bool
    voter: bool
    healthy: bool
    connected: bool
    last_contact: float  # seconds; -1.0 if this leader has had no contact yet
    last_index: int  # highest log entry that is known to be durable there
    last_term: int
    stable_since: int  # epoch seconds
    release: str = ""  # of caserver; empty while the server is not connected


class ServersRead(Answer, frozen=True):
    """All listed servers, by name."""

    servers: tuple[ServerStatus, ...]
    problems: tuple[tuple[str, str], ...] = ()  # code and reason of everything that degrades the CA on the leader
    # From level 2 on. The addresses include those of connected servers that are not listed.
    addresses: dict[str, str] | msgspec.UnsetType = msgspec.UNSET
    list_index: int | msgspec.UnsetType = msgspec.UNSET
    details: tuple[Details, ...] | msgspec.UnsetType = msgspec.UNSET  # of each problem, from level 5 on


@operation(OPERATOR_READ, READ_TIMEOUT, writes=Writes.NOTHING)
class ReadServers(Request[ServersRead], frozen=True):
    """Read the health of all servers; ``consistent`` as in ``ReadIndex``."""

    consistent: bool = False


class NewestBackup(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The keys that a restore of a server's newest backup needs. The defaults stand for a first backup that is yet to come."""

    ca_epoch: int = 0
    keys: tuple[str, ...] = ()  # labels in a device


class BackupsRead(Answer, frozen=True):
    """The automatic backups of one server."""

    problems: tuple[tuple[str, str], ...]  # code and reason
    newest: NewestBackup | msgspec.UnsetType = msgspec.UNSET  # from level 4 on, if the server writes backups


@operation(None, PEER_TIMEOUT, writes=Writes.NOTHING, anywhere=True, level=2)
class ReadBackups(Request[BackupsRead], frozen=True):
    """Read the health of a server's automatic backups."""


class KeyChecked(Answer, frozen=True):
    """Whether one server can use a key in its device."""

    problem: str  # names the server; empty if it can
    signs_today: bool  # it can use the key of the active root
    may_lead: bool  # neither its clock nor its audit trail would make it hand over


@operation(None, STEP_TIMEOUT, writes=Writes.NOTHING, anywhere=True, level=3)
class CheckKey(Request[KeyChecked], frozen=True):
    """Test a key in the device of a server; without a label, only the device."""

    provider: str
    label: str = ""
    public_key: bytes = b""  # SubjectPublicKeyInfo, DER


class DeviceUse(Answer, frozen=True):
    """The use that one server makes of its device."""

    logs_in: bool  # or is about to
    refusal: bytes  # the record of a PIN that its token has refused, with a salted hash; empty if there is none
    key_made_ago: float | None  # seconds since it was last making a key; 0 while it does


@operation(None, READ_TIMEOUT, writes=Writes.NOTHING, anywhere=True, level=4)
class ReadDeviceUse(Request[DeviceUse], frozen=True):
    """Read what a server does with its device."""


class LeadershipMoved(Answer, frozen=True):
    """``leader`` is the leader now."""

    leader: str


@operation(OPERATOR_WRITE, STEP_TIMEOUT, writes=Writes.IDEMPOTENT, keep_unknown=False)
class TransferLeadership(Request[LeadershipMoved], frozen=True):
    """Transfer leadership to the server ``to``, or to any other server."""

    to: str | None
    away_from: str  # the leader when the client asked: a retry detects that the transfer is done


class PeersChanged(Answer, frozen=True):
    """The list of servers is as requested, unless the new server is still ``waiting``."""

    servers: tuple[str, ...]
    waiting: Note = NO_NOTE  # its progress


@operation(OPERATOR_WRITE, _LIST_TIMEOUT, writes=Writes.IDEMPOTENT, level=2)
class AddPeer(Request[PeersChanged], frozen=True):
    """Make one attempt to put a running server on the list."""

    name: str
    host: str
    port: int


@operation(OPERATOR_WRITE, _LIST_TIMEOUT, writes=Writes.IDEMPOTENT, level=2)
class RemovePeer(Request[PeersChanged], frozen=True):
    """Take a server off the list, by name or otherwise by ``host:port``."""

    name: str
    address: str = ""


class UpgradeFinished(Answer, frozen=True):
    """The cluster has ``level`` at ``index``."""

    level: int
    index: int


@operation(OPERATOR_WRITE, STEP_TIMEOUT, writes=Writes.IDEMPOTENT, level=2)
class FinishUpgrade(Request[UpgradeFinished], frozen=True):
    """Raise the cluster level to that of the newest release."""


class RecentEvent(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A change or a refusal."""

    at: int  # epoch seconds
    accessor: str  # of the caller's token; empty, like the address, if the server itself made the change
    address: str
    action: str
    needs: str  # the permission that the caller lacks; empty for a change
    summary: str | msgspec.UnsetType = msgspec.UNSET  # of a change; from level 4 on
    kind: str | msgspec.UnsetType = msgspec.UNSET  # from level 5 on, as in ``AuditEntry``
    auth_method: str | msgspec.UnsetType = msgspec.UNSET  # likewise


class AuditRead(Answer, frozen=True):
    """Recent changes and refusals on ``server``, newest first."""

    server: str
    events: tuple[RecentEvent, ...]


@operation(OPERATOR_READ, READ_TIMEOUT, writes=Writes.NOTHING)
class ReadAudit(Request[AuditRead], frozen=True):
    """Read recent changes and refusals on the leader."""

    limit: int


# Restoring a snapshot. The caller's request ID names the restore in all four requests.


class RestoreProgress(Answer, frozen=True):
    """``done``: the restored state is in force, at ``index``."""

    index: int
    done: bool = False


@operation(MANAGEMENT, READ_TIMEOUT, writes=Writes.NOTHING)
class AdmitRestore(Request[RestoreProgress], frozen=True):
    """Check that a restore may begin, before the snapshot is uploaded."""


@operation(MANAGEMENT, STEP_TIMEOUT, writes=Writes.IDEMPOTENT, keep_unknown=False)
class StageRestore(Request[RestoreProgress], frozen=True):
    """Store one piece of a verified snapshot in the log."""

    number: int  # from 0
    piece: Secret  # ASCII; holds sealed keys
    key_ids: tuple[str, ...]  # cluster secrets that the snapshot needs


@operation(MANAGEMENT, CHANGE_TIMEOUT, writes=Writes.ONCE)
class CommitRestore(Request[RestoreProgress], frozen=True):
    """Replace the state by the stored pieces."""

    pieces: int
    digest: str  # of all pieces, by ``state.machine.restore_apply.next_digest``


@operation(MANAGEMENT, STEP_TIMEOUT, writes=Writes.IDEMPOTENT, keep_unknown=False)
class AbortRestore(Request[RestoreProgress], frozen=True):
    """Drop the stored pieces; the answer is ``done`` if they already replaced the state."""
