"""The orders and the facts of a revocation that the leader finishes, and the dismissal of holders."""

from __future__ import annotations

from enum import StrEnum

from caserver.server.acl.permissions import OPERATOR_WRITE
from caserver.server.holders.findings import FullFinding, Group
from caserver.server.operations.request import STEP_TIMEOUT, Answer, Request, Writes, operation
from caserver.server.state.stored.level_numbers import PRESENCE_LEVEL
from caserver.server.state.stored.value import Value


class Orders(Value, frozen=True):
    """Tells the leader to take the steps, or with ``hold`` to take none."""

    hold: bool = False
    settle: float | None = None  # seconds; None: as before
    skip_away: bool = False
    is_blocked: bool = False  # in place of all orders: the caller gives up, and may repeat its first request


class Cause(StrEnum):
    """Why a revocation waits, although no holder is at fault."""

    REISSUE = "Reissue"
    RECONNECTING = "Reconnecting"
    PARTNERS = "Partners"
    READERS = "Readers"
    UNSEEN = "Unseen"
    DELETION = "Deletion"
    SETTLE = "Settle"


class Wait(Value, frozen=True):
    """One timer of a revocation."""

    cause: str  # a ``Cause``
    seconds: int  # that are left
    text: str


class Details(Value, frozen=True):
    """The part of a report that needs release 0.5.0 on all servers; ``holders.evidence`` explains the members."""

    finishes: bool = False
    is_held: bool = False
    settle: float | None = None
    fault: str = ""  # why the leader cannot take the next step
    waits: tuple[Wait, ...] = ()
    behind: tuple[FullFinding, ...] = ()
    blockers: Group = Group()
    unknown: str = ""  # why unknown holders block
    unsure: int = 0
    skipped: Group = Group()
    unverified: Group = Group()
    cut_off: Group = Group()
    verified: int = 0
    gone: int = 0
    is_repetition: bool = False


class HoldersDismissed(Answer, frozen=True):
    """The holders that a request has dismissed, or would dismiss."""

    holders: Group
    index: int


@operation(OPERATOR_WRITE, STEP_TIMEOUT, writes=Writes.ONCE, level=PRESENCE_LEVEL)
class DismissHolders(Request[HoldersDismissed], frozen=True):
    """Declare the processes of a holder gone that are not connected."""

    name: str | None  # None: all vanished ephemeral machines
    dry_run: bool = False
