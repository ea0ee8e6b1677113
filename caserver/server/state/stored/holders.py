"""The facts and decisions about holders that outlast all servers. Level 5; ``holders.holding`` has the IDs of processes."""

from __future__ import annotations

from immutables import Map

from caserver.server.state.stored.value import Value

EXEMPTED_MAX = 12_000  # processes that fit into one command
SETTLE_MAX = 3600  # seconds


class Exemption(Value, frozen=True):
    """Processes that nothing waits for, until they call again."""

    ids: tuple[str, ...] = ()
    at: float = 0.0  # epoch seconds; no call of theirs was later


class Dismissal(Value, frozen=True, array_like=True, gc=False):
    """An operator has declared a process gone."""

    at: float  # as in ``Exemption``
    until: int  # its leaves have expired then


class StrandedLeaf(Value, frozen=True, array_like=True, gc=False):
    """The leaf of a holder that was behind when its root was withdrawn. The ledger has no such leaves."""

    service: str
    holder: str  # as in ``HeldBatch``
    root_id: str
    index: int
    seen_at: int
    not_after: int


class LastFailure(Value, frozen=True, array_like=True, gc=False):
    """A failure that an agent has reported on one service. The members are those of ``holders.reported.Reported``."""

    service: str
    holder: str
    reporter: str
    obstacle: str
    is_last: bool
    at: float
    not_after: int
    has_leaf: bool = True  # otherwise it makes no holder


class RevocationJob(Value, frozen=True):
    """The orders by which the leader finishes a revocation. ``-force`` is none of them: it needs an operator who watches."""

    is_held: bool = False
    settle: float | None = None  # least seconds for programs to load each step; None: the default
    skipped: Map[str, float] = Map()  # process -> ``Exemption.at``
    delivered: tuple[str, ...] = ()  # partners that have got a file
    delivered_roots: tuple[str, ...] = ()  # the trust bundle in that file
    ended_index: int = 0  # 0 until the end
    ended_at: int = 0
    began_in: tuple[int, str] | None = None  # the ``era_of`` its beginning
    expects_repetition: bool = False  # its last caller has given up, and no request has followed


class JobUpdate(Value, frozen=True):
    """A change of the ``RevocationJob``. Skips and deliveries are added."""

    is_held: bool = False
    settle: float | None = None  # None: it stays
    skip: Exemption = Exemption()
    delivered: tuple[str, ...] = ()
