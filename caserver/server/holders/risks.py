"""When a holder that stays behind breaks, and how. Pure functions.

``evidence`` decides who is behind. This adds the consequence, from the roots and the leaf that the holder has in effect.
``apply`` must not use this module: certificates are parsed here.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from datetime import UTC, datetime
from functools import cached_property

from msgspec import Struct
from msgspec.structs import replace

from caserver.common.long_work import Steps
from caserver.pki.certificates import load_certificate
from caserver.pki.chain import accepts, same_authority
from caserver.pki.effect_report import Obstacle, tag_of_id
from caserver.server.holders.census import AT_ONCE
from caserver.server.holders.evidence import Timing
from caserver.server.holders.findings import FullFinding
from caserver.server.holders.holding import Holding
from caserver.server.holders.presence import Presence
from caserver.server.holders.reasons import FAILURES, Reason
from caserver.server.holders.reported import Goal, LostReport, Note, Reported, note_of
from caserver.server.state.machine.removals import removals_of
from caserver.server.state.machine.revocation import job_of
from caserver.server.state.stored.model import CARoot, CAState
from caserver.server.state.views.lineage import lineage
from caserver.server.state.views.links import NewChains

TRUSTS_WITHDRAWN = "it still trusts a withdrawn root"
MAY_TRUST_WITHDRAWN = "it may still trust a withdrawn root"
REFUSES_PEERS = f"it refuses its peers now, because it lacks the active root, and {TRUSTS_WITHDRAWN}"
MAY_REFUSE_PEERS = f"it may refuse its peers now, and {MAY_TRUST_WITHDRAWN}"
LACKS_ROOT = "it lacks the active root, and refuses new leaves that carry no cross-signed certificate"
MAY_LACK_ROOT = "it may lack the active root, and then refuses new leaves that carry no cross-signed certificate"
LEAF_REFUSED = "its leaf is under a root that has left the trust bundle, so peers without that root refuse it"
LEAF_EXPIRES = "its leaf will expire"
LEAF_MAY_EXPIRE = "its leaf will expire, unless the program loads a new one"


class Risk(Struct, frozen=True, order=True):
    """The first thing that breaks unless a holder moves."""

    at: int  # epoch seconds, at the latest; now if it is broken already
    text: str
    is_reported: bool = True  # otherwise nothing shows that a program uses its leaf


def risks(
    state: CAState, holdings: Iterable[Holding], findings: Iterable[FullFinding], goal: Goal, timing: Timing
) -> Steps[dict[FullFinding, Risk]]:
    """Return the risk of each holder that is behind, unless it is moving, or plans to move in time."""
    stuck = [finding for finding in findings if finding.is_behind and not _is_moving(finding, timing)]
    by_name, outlook, found = defaultdict[tuple[str, str], list[Holding]](list), _Outlook(state, goal, timing.now), {}
    for holding in holdings if stuck else ():
        by_name[holding.service, holding.name].append(holding)
    for done, each in enumerate(stuck, 1):
        # A program that reads the cache of a server may have the name of one that reports.
        is_by_receipt = each.reason == Reason.NO_NEW_LEAF
        own = [one for one in by_name[each.service, each.holder] if not (is_by_receipt and one.reports)]
        risk = min((risk for one in own for risk in outlook.of(one)), default=None)
        if risk is not None and not timing.now < each.planned_at <= risk.at:
            found[each] = (
                risk if _may_run(each, own, is_broken=risk.at <= timing.now) else replace(risk, is_reported=False)
            )
        if done % AT_ONCE == 0:
            yield
    return found


def _may_run(finding: FullFinding, holdings: Sequence[Holding], *, is_broken: bool) -> bool:
    """Return whether a holder is worth an alarm of its own.

    A replaced container that was skipped is only offline. An nginx whose stopped agent had checked it still accepts the thief.
    """
    if finding.is_vanished:
        return False
    if (
        finding.presence == Presence.CONNECTED
        or finding.last_failure
        or not all(each.may_be_skipped for each in holdings)
    ):
        return True
    if is_broken:
        return any(note_of(report) == Note.VERIFIED for holding in holdings for report in holding.running)
    return not finding.is_fetched_once


def reload_risks(state: CAState, unverified: Iterable[FullFinding], now: int) -> dict[FullFinding, Risk]:
    """Return the risks of running programs that nothing has told of a recent withdrawal, like an nginx without a reload."""
    outlook = _Outlook(state, Goal.of_today(state), now)
    if not outlook.may_have_withdrawn_leaves:
        return {}
    risk = Risk(now, MAY_REFUSE_PEERS, is_reported=False)
    return {each: risk for each in unverified if each.lacks_reload and not outlook.is_new(each.host_id)}


def _is_moving(finding: FullFinding, timing: Timing) -> bool:
    return finding.reason == Reason.MOVING or (finding.reason == Obstacle.LOADING and timing.may_load(finding))


class _Outlook:
    """What time does to holders under the present roots."""

    def __init__(self, state: CAState, goal: Goal, now: int) -> None:
        self._state, self._goal, self._now = state, goal, now
        self._roots = {tag_of_id(root.id): root for root in state.roots}

    def of(self, holding: Holding) -> Iterator[Risk]:
        """Yield all that can break at one holder."""
        if holding.reports:
            for report in filter(self._goal.lacking, holding.running):
                yield from self._of_report(report, holding.host_id)
        elif (root := tag_of_id(holding.leaf.root_id)) in self._roots:
            yield Risk(holding.leaf.not_after, LEAF_EXPIRES, is_reported=False)
            if holding.may_be_skipped:  # a pod gets the roots apart from its leaf
                yield Risk(self._reached_until[root], MAY_LACK_ROOT, is_reported=False)
        else:
            yield Risk(self._now, LEAF_REFUSED, is_reported=False)

    def _of_report(self, report: Reported, host_id: str) -> Iterator[Risk]:
        goal, now = self._goal, self._now
        if note_of(report) == Note.NO_LEAF:
            return
        if not goal.barred.isdisjoint(report.roots):
            yield Risk(now, REFUSES_PEERS if self._refuses_new_leaves(report) else TRUSTS_WITHDRAWN)
            return
        # An agent that has just started reports a failed order before it knows the roots of its program.
        is_failing = report.obstacle in FAILURES and now >= report.pending_until
        # A program may be older than its host.
        is_new = report.obstacle != Obstacle.NOT_LOADED and self.is_new(host_id)
        if not report.roots and is_failing and self.may_have_withdrawn_leaves and not is_new:
            has_wrong_roots = report.obstacle == Obstacle.NOT_LOADED and goal.has_leaf(report)
            yield Risk(now, MAY_REFUSE_PEERS if has_wrong_roots else MAY_TRUST_WITHDRAWN)
            return
        if report.roots and goal.active not in report.roots:
            yield Risk(max(self._reached_until.get(each, now) for each in report.roots), LACKS_ROOT)
        yield from self._of_leaf(report)

    def _refuses_new_leaves(self, report: Reported) -> bool:
        """Return whether new leaves lead to none of the roots of a report. A stand-in only guesses those roots."""
        if isinstance(report, LostReport) or not self._withdrawn_twins.isdisjoint(report.roots):
            return False
        return all(self._reached_until.get(each, self._now) <= self._now for each in report.roots)

    @cached_property
    def _withdrawn_twins(self) -> set[str]:
        """The withdrawn roots with the name and key of the active root. They still accept its leaves."""
        active = self._state.active_root
        own, withdrawn = active and load_certificate(active.pem), removals_of(self._state).roots
        return {tag_of_id(each.id) for each in withdrawn if own and same_authority(load_certificate(each.pem), own)}

    def _of_leaf(self, report: Reported) -> Iterator[Risk]:
        now = self._now
        issuer = self._roots.get(report.path[0]) if report.path else None
        if report.path and issuer is None:
            yield Risk(now, LEAF_REFUSED)
        elif issuer is not None and issuer.rotated_out_at is not None and not issuer.active:
            # The report has the expiry of the newest leaf, which the program has not loaded.
            yield Risk(max(now, min(report.not_after, issuer.rotated_out_at + issuer.leaf_ttl_max)), LEAF_EXPIRES)
        elif report.obstacle_at(now) == Obstacle.NOT_LOADED and not report.roots:
            yield from self._of_unknown_roots(report)
        elif not report.obstacle_at(now) or not report.roots:  # otherwise it goes on loading new leaves
            yield Risk(report.not_after, LEAF_EXPIRES)

    def _of_unknown_roots(self, report: Reported) -> Iterator[Risk]:
        """Yield the risk of a checked program. With a path, it shows a recent leaf, so only its roots are wrong."""
        if not report.path:  # the check may also look at another program
            yield Risk(report.not_after, LEAF_MAY_EXPIRE)
        elif former := [at for tag, at in self._reached_until.items() if tag != self._goal.active]:
            yield Risk(min(former), MAY_LACK_ROOT)

    def is_new(self, host_id: str) -> bool:
        """Return whether a host has first joined after the last withdrawal, so that it never got a withdrawn root."""
        host = self._state.acl.host(host_id) if host_id else None
        return host is not None and not host.follows and host.create_index > self._withdrawn_by

    @cached_property
    def _withdrawn_by(self) -> int:
        """An index that is not before the last withdrawal. Only a revocation stores its end."""
        state = self._state
        job, withdrawn = job_of(state), removals_of(state).roots
        is_last = bool(state.revocation and withdrawn and withdrawn[-1].id in state.revocation.root_ids)
        if job and is_last and job.ended_index > state.restored_index:
            return min(job.ended_index, state.roots_index)
        return state.roots_index

    @property
    def may_have_withdrawn_leaves(self) -> bool:
        """Whether leaves of a withdrawn root may still be valid: they are older than the roots that have stayed."""
        return bool(self._goal.barred) and all(
            self._now < each.activated_at + each.leaf_ttl_max for each in self._state.roots
        )

    @cached_property
    def _reached_until(self) -> dict[str, int]:
        """For each root, until when a program that trusts only this root accepts new leaves."""
        if (active := self._state.active_root) is None:
            return {}
        chains, issuer, now = NewChains(self._state, active), lineage(active).issuer, self._now
        changes = sorted({now, *chains.carried_until(now).values()})

        def until(root: CARoot) -> int:
            lost = (
                at for at in changes if not accepts(root.pem, issuer, chains.at(at), datetime.fromtimestamp(at, UTC))
            )
            return root.not_after if tag_of_id(root.id) in self._goal.issuers else next(lost, root.not_after)

        return {tag: max(now, until(root)) for tag, root in self._roots.items()}
