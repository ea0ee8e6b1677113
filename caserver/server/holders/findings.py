"""The findings about single holders, and their order in lists."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence

from msgspec.structs import astuple, replace

from caserver.health.holder_states import HolderState, state_for
from caserver.server.holders.identity import UNKNOWN, Holder, read_holder
from caserver.server.holders.presence import Presence
from caserver.server.holders.reasons import FAILURES, USUAL, Reason
from caserver.server.state.stored.value import Value

NAMED_MAX = 100  # holders in a list
_SHARE = 20  # holders of one owner and one kind that come before those of the next kind
_ROUTINE = 2  # the first ``rank_of`` holders that need no action


class Finding(Value, frozen=True, array_like=True):
    """A holder that is behind, or that reports a failure, as release 0.4.0 sends it."""

    service: str
    holder: str
    reason: str  # a key of ``reasons.WORDS``
    is_behind: bool = True
    last_contact: int = 0  # epoch seconds; 0: unknown
    due_at: int = 0  # ``planned_at`` or ``pending_until``, by its reason
    host_id: str = ""

    @property
    def planned_at(self) -> int:
        """When it will move by itself; 0 unless that is planned."""
        return 0 if self.reason in FAILURES else self.due_at

    @property
    def pending_until(self) -> int:
        """When the grace of its failure ends; 0 without one."""
        return self.due_at if self.reason in FAILURES else 0


class FullFinding(Finding, frozen=True, array_like=True):
    """The same with the presence of the process that it is about."""

    presence: str = ""  # a ``Presence``; empty for pods and partners
    last_failure: str = ""
    is_skippable: bool = False
    is_skipped: bool = False
    is_vanished: bool = False  # an ephemeral machine that is away
    is_cut_off: bool = False  # withdrawals have taken all its roots
    partner: str = ""  # its trust domain, if it is one
    is_secret: bool = False
    pod: str = ""  # NAMESPACE/NAME; the slowest one of a Secret
    workload: str = ""  # of that pod

    @property
    def is_fetched_once(self) -> bool:
        """Whether nothing keeps its leaf current: it was fetched by hand, or by a run with -once.

        A host that sends no reports has an older agent, whose silence is a fault.
        """
        if self.last_failure:
            return False
        if self.reason == Reason.ENDED:
            return self.presence == Presence.AWAY
        is_by_hand = self.reason in {Reason.NO_NEW_LEAF, Reason.NO_REPORTS} and not read_holder(self.holder).host_id
        return is_by_hand and self.presence in {Presence.AWAY, Presence.UNKNOWN}

    @property
    def lacks_reload(self) -> bool:
        """Whether its running agent only writes files, and nobody has said that the program reads them by itself."""
        return self.reason == Reason.WRITTEN and not (self.is_secret or self.presence == Presence.AWAY)

    @property
    def state(self) -> HolderState:
        """The state that people see."""
        if self.is_fetched_once or self.holder == UNKNOWN.text:  # also while agents may still reconnect
            return HolderState.OFFLINE
        has_failed = bool(self.reason in FAILURES or self.last_failure)
        return state_for(self.reason, self.presence, has_failed=has_failed, is_behind=self.is_behind)

    @property
    def sent(self) -> FullFinding:
        """The finding for another server. Release 0.5.0 takes each ``due_at`` for a planned move."""
        return replace(self, due_at=self.planned_at)

    @property
    def released(self) -> Finding:
        """The part that release 0.4.0 can read."""
        return Finding(*astuple(self.sent)[: len(Finding.__struct_fields__)])


class Group(Value, frozen=True):
    """Some holders. Vanished machines are only counted, because there may be thousands."""

    total: int = 0
    vanished: int = 0
    skippable: int = 0
    named: tuple[FullFinding, ...] = ()

    @classmethod
    def of(cls, findings: Sequence[FullFinding]) -> Group:
        """Count these findings, and keep the first ones."""
        others = [finding for finding in findings if not finding.is_vanished]
        skippable = sum(finding.is_skippable for finding in findings)
        return cls(
            len(findings), len(findings) - len(others), skippable, tuple(each.sent for each in others[:NAMED_MAX])
        )


def in_order(found: Iterable[tuple[Holder, FullFinding]]) -> list[FullFinding]:
    """Return failing holders first, and vanished machines last.

    A list ends after ``NAMED_MAX`` holders. So the owners take turns within each kind, and the failures of one owner beyond its
    share come after the other holders that need an action. Otherwise one token with many failing machines would hide each
    host that ``-force`` has cut off.
    """
    turns = Counter[tuple[int, Holder]]()
    ranked = list[tuple[tuple[bool, bool, int, int, str, str], FullFinding]]()
    for holder, finding in found:
        kind = rank_of(finding)
        turns[key := (kind, holder.owner)] += 1
        is_routine = kind >= _ROUTINE
        is_surplus = not is_routine and turns[key] > _SHARE
        ranked.append(((is_routine, is_surplus, kind, turns[key], finding.service, finding.holder), finding))
    return [finding for _, finding in sorted(ranked, key=lambda pair: pair[0])]


def rank_of(finding: FullFinding | None) -> int:
    """Return the place of a kind of holders in lists."""
    if finding is None:
        return _ROUTINE
    if finding.reason in FAILURES or finding.last_failure:
        return 0
    if finding.is_vanished:
        return _ROUTINE + 1
    return _ROUTINE if finding.reason in USUAL or finding.is_skipped or finding.is_fetched_once else 1
