"""A holder's report on one service, as servers keep it, and its comparison with the roots. Pure functions.

``apply`` must not use this module: certificates are parsed here.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from enum import StrEnum

from msgspec import Struct
from msgspec.structs import astuple, replace

from caserver.health.facts import REPORTS_LEVEL
from caserver.pki.certificates import load_certificate
from caserver.pki.chain import same_authority
from caserver.pki.effect_report import PLACE_LENGTH, REPEAT_AFTER, Obstacle, SlowestSecret, tag_of_id
from caserver.server.holders.identity import read_holder
from caserver.server.holders.receipt import SHARED_FROM, Receipt
from caserver.server.raft.ports import Leadership
from caserver.server.state.machine.removals import withdrawn_ids
from caserver.server.state.machine.revocation import is_unfinished, revoked_roots
from caserver.server.state.stored.level_numbers import PRESENCE_LEVEL
from caserver.server.state.stored.model import CAState
from caserver.server.state.stored.value import Value
from caserver.server.state.views.links import offered

GRACE = 40.0  # seconds in which a healthy holder reports a change; one whose server hangs follows after 36
CURRENT_FOR = 3 * REPEAT_AFTER  # seconds; a holder that has not repeated its obstacle by then is silent


def takes_reports(state: CAState, leadership: Leadership) -> bool:
    """Return whether the servers take reports. A server of an earlier release would lose those of its clients."""
    return state.level >= SHARED_FROM and _all_know(leadership, REPORTS_LEVEL)


def records_presence(state: CAState, leadership: Leadership) -> bool:
    """Return whether all servers record who is connected, and can read that. The cluster may be at a lower level."""
    return state.level >= SHARED_FROM and _all_know(leadership, PRESENCE_LEVEL)


def _all_know(leadership: Leadership, level: int) -> bool:
    releases = (leadership.releases.get(name) for name in leadership.peers)
    return all(release is None or release.level >= level for release in releases)


class Reported(Value, frozen=True, array_like=True, gc=False):
    """The latest report of one process. ``pki.effect_report`` explains the members."""

    service: str
    holder: str  # as in receipts
    reporter: str
    not_after: int
    roots: tuple[str, ...]
    path: tuple[str, ...]
    confirmed: bool
    obstacle: str
    due_at: int  # epoch seconds; with NO_LEAF, the end of its grace, which release 0.5.0 sets to ``seen_at``
    serves_bundle: bool
    is_last: bool
    seen_at: int  # epoch seconds
    at: float  # orders reports, like ``Receipt.at``
    is_void: bool = False  # the holder or this name has ended, or it now gets its leaves without reporting
    is_transient: bool = False
    moved_at: int = 0  # epoch seconds; when the process changed to this ``issuer``; 0 if nobody saw that
    unchecked: bool = False
    run: str = ""
    since: float = 0.0  # epoch seconds; when the servers first heard of this reporter
    trial: str = ""
    verdict: str = ""

    @property
    def key(self) -> tuple[str, str, str]:
        """Identifies the process and its service."""
        return self.holder, self.service, self.reporter

    @property
    def issuer(self) -> str:
        """The root of the leaf in effect; empty unless the programs trust it, too."""
        return self.path[0] if self.path and self.path[0] in self.roots else ""

    @property
    def place(self) -> str:
        """Tells its programs from others of the holder. Behind an address, equal places may be on different machines."""
        return self.reporter if read_holder(self.holder).may_be_several else self.reporter[:PLACE_LENGTH]

    def yields_to_order(self, now: float) -> bool:
        """Return whether a later order without a reporter replaces this report, as when an older agent takes over."""
        return (self.is_transient or not read_holder(self.holder).may_be_several) and not self.obstacle_at(now)

    @property
    def planned_at(self) -> int:
        """When its obstacle ends by itself; 0 if the holder has named no time."""
        return self.due_at if self.obstacle == Obstacle.RESTART_DUE or self.due_at > self.seen_at else 0

    @property
    def pending_until(self) -> int:
        """The end of the grace of a failed order; 0 with any other obstacle, or none."""
        return self.due_at if self.obstacle == Obstacle.NO_LEAF else 0

    def obstacle_at(self, now: float) -> str:
        """Return the obstacle, unless the holder has been silent for too long."""
        return self.obstacle if abs(now - self.seen_at) <= CURRENT_FOR else ""


class Note(StrEnum):
    """The fact that a report adds to those of release 0.4.0."""

    VERIFIED = "Verified"
    PORT_CLOSED = "PortClosed"
    OTHER_PROTOCOL = "OtherProtocol"
    OTHER_CAS = "OtherCAs"
    PODS_UNSEEN = "PodsUnseen"
    SHUTS_DOWN = "ShutsDown"
    NO_LEAF = "NoLeaf"  # the agent has no leaf for the service; ``not_after`` is the end of the report
    SELF_RELOAD = "SelfReload"  # the operator says that the program reads its files by itself; that is no check


class NotedReport(Reported, frozen=True, array_like=True, gc=False):
    """A report with such a fact, or on a Secret."""

    note: str = ""
    secret: SlowestSecret | None = None

    @property
    def released(self) -> Reported:
        """The part that release 0.4.0 can read."""
        return Reported(*astuple(self)[: len(Reported.__struct_fields__)])


def note_of(report: Reported) -> str:
    """Return the ``Note`` of a report; empty if it has none."""
    return report.note if isinstance(report, NotedReport) else ""


def secret_of(report: Reported | None) -> SlowestSecret | None:
    """Return the Secret that a report is about, if it names one."""
    return report.secret if isinstance(report, NotedReport) else None


def end_of(report: Reported, former: Reported | None) -> int:
    """Return until when a report counts. An agent that has lost its state does not know the leaf that its program still has."""
    may_be_refusal = report.obstacle and note_of(report) in {Note.NO_LEAF, Note.SHUTS_DOWN}
    return (
        max(report.not_after, former.not_after)
        if may_be_refusal and former and not former.is_void
        else report.not_after
    )


def due_of(report: Reported, former: Reported | None) -> int:
    """Return the ``due_at`` to keep. An order that still fails gets no new grace."""
    if former and not former.is_void and former.obstacle == report.obstacle == Obstacle.NO_LEAF:
        return min(report.due_at, former.due_at)
    return report.due_at


class LostReport(Reported, frozen=True, array_like=True, gc=False):
    """Stands in for the report of an agent that only the ledger knows, as in a new cluster from a backup."""

    @classmethod
    def of(cls, leaf: Receipt, reporter: str) -> LostReport:
        """Return the stand-in for the process that has ordered a leaf. Without a path, it lacks every goal."""
        return cls(
            service=leaf.service,
            holder=leaf.holder,
            reporter=reporter,
            not_after=leaf.not_after,
            roots=(tag_of_id(leaf.root_id),),
            path=(),
            confirmed=False,
            obstacle="",
            due_at=0,
            serves_bundle=False,
            is_last=False,
            seen_at=int(leaf.at),
            at=float(leaf.index),  # before every real report, whatever the clocks say
            since=int(leaf.at),
        )


class RevocationStep(StrEnum):
    """The steps of a revocation, in their order. A rotation has only the first."""

    ROTATE = "rotate"  # holders take the new root, and a leaf under it
    SHORTEN = "shorten"  # they take the old roots out of their chains
    WITHDRAW = "withdraw"  # and out of their trust bundles


class KnownRoots:
    """The roots that a cluster has, or has withdrawn."""

    def __init__(self, state: CAState) -> None:
        listed = sorted(state.roots, key=lambda root: (root.active, root.epoch))
        self._ids = [*sorted(withdrawn_ids(state)), *(root.id for root in listed)]  # the active one last
        self._places = {tag_of_id(root_id): place for place, root_id in enumerate(self._ids)}
        self._is_restored = bool(state.restored_index)

    def has_lost(self, tags: Collection[str]) -> bool:
        """Return whether a restore may have lost one of these roots. No ledger has the leaves of such a root."""
        return self._is_restored and any(tag not in self._places for tag in tags)

    def claimed_leaf(self, reports: Sequence[Reported]) -> Receipt:
        """Return a stand-in for a leaf that only the reports of its holder know, as after a restore.

        It has the newest root that they name. An unknown root counts as the active one, because that leaf may stay valid.
        """
        last = len(self._ids) - 1
        place = max(self._places.get(each.path[0], last) if each.path else last for each in reports)
        report, root_id = reports[0], self._ids[place] if self._ids else ""
        at = report.seen_at
        return Receipt(report.service, 0, root_id, 0, at, report.not_after, report.holder, "", at, at)


class Goal(Struct, frozen=True):
    """The identity that every holder should have in effect now. Roots are named by their tags."""

    step: RevocationStep  # the last one that the servers have taken
    active: str
    issuers: frozenset[str]  # roots whose leaves go on working
    linked: frozenset[str]  # roots that may have signed a certificate of a shortened chain
    staying: frozenset[str]
    barred: frozenset[str] = frozenset()  # roots that must have left, whatever the step
    leaving: frozenset[str] = frozenset()  # those of them for which a revocation still gives the holders time

    @classmethod
    def of_today(cls, state: CAState) -> Goal:
        """Return the goal of the latest rotation, without any withdrawn root, and with the last step of a revocation."""
        goal = replace(cls.of_rotation(state), barred=frozenset(map(tag_of_id, withdrawn_ids(state))))
        if going := [root.id for root in revoked_roots(state)]:
            revoking = cls.without(state, going)
            return replace(goal, step=revoking.step, linked=revoking.linked)
        if state.revocation and is_unfinished(state):
            return replace(goal, leaving=frozenset(map(tag_of_id, state.revocation.root_ids)))
        return goal

    @classmethod
    def of_rotation(cls, state: CAState) -> Goal:
        """Return the goal that lets all former roots go."""
        goal = cls.without(state, [root.id for root in state.roots if not root.active])
        return replace(goal, step=RevocationStep.ROTATE)

    @classmethod
    def without(cls, state: CAState, root_ids: Collection[str]) -> Goal:
        """Return the goal while these roots leave the trust bundle, or after they have left."""
        active = state.active_root
        after = replace(state, roots=tuple(root for root in state.roots if root.active or root.id not in root_ids))
        step = RevocationStep.WITHDRAW
        if any(root.id in root_ids for root in state.roots):
            is_short = all(offered(state, root) == offered(after, root) for root in after.roots)
            step = RevocationStep.SHORTEN if is_short else RevocationStep.ROTATE
        staying = frozenset(tag_of_id(root.id) for root in after.roots)
        # A holder cannot tell which of two certificates for one key has signed its leaf.
        own = active and load_certificate(active.pem)
        twins = (root.id for root in state.roots if own and same_authority(load_certificate(root.pem), own))
        issuers = staying.union(map(tag_of_id, twins))
        return cls(step, tag_of_id(active.id) if active else "", issuers, issuers, staying)

    def has_leaf(self, report: Reported) -> bool:
        """Return whether the leaf in effect goes on working."""
        return not self.issuers.isdisjoint(report.path[:1])

    def lacking(self, report: Reported) -> RevocationStep | None:
        """Return the first step that a holder has not put into effect; None if it is up to date."""
        if self.active not in report.roots or not self.has_leaf(report):
            return RevocationStep.ROTATE
        if self.step is not RevocationStep.ROTATE and not self.linked.issuperset(report.path):
            return RevocationStep.SHORTEN
        if self.step is RevocationStep.WITHDRAW and not self.staying.issuperset(report.roots):
            return RevocationStep.WITHDRAW
        return None if self.barred.isdisjoint(report.roots) else RevocationStep.WITHDRAW
