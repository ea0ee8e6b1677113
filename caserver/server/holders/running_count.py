"""Keeps the evidence of a census up to date as records arrive, so that a report costs the same in any fleet.

A follower (``Evidence.followers``) that reports the goal or a failure is judged again, alone. A failure is also news, like any
other record that can change a finding, and news end the count. A large fleet always has some news, so while followers are left,
only a failure that is not shown yet and the edit of an operator are urgent.

The count misses what only time changes, and what other servers have not passed on yet. So it may show progress and say "not yet",
but only a census permits a step, or says that all holders have moved.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterable

from msgspec.structs import replace

from caserver.common.long_work import Steps
from caserver.server.holders.census import AT_ONCE, Census
from caserver.server.holders.contacts import WITHOUT_TOKEN, ContactRecord
from caserver.server.holders.deleted import lacks_service
from caserver.server.holders.evidence import Evidence, Timing, weigh
from caserver.server.holders.exemptions import out_of_contact
from caserver.server.holders.findings import FullFinding
from caserver.server.holders.holding import Holding
from caserver.server.holders.identity import Holder, Kind, read_holder
from caserver.server.holders.presence import LastSeen, Presence
from caserver.server.holders.reasons import FAILURES
from caserver.server.holders.receipt import Receipt
from caserver.server.holders.records import Records
from caserver.server.holders.reported import GRACE, Goal, Reported
from caserver.server.state.stored.model import CAState

_HOLDERS_PER_SECOND = 100  # that let a count last a second longer; a census of fewer holders costs almost nothing
_LASTS_MAX = 60  # seconds
_NEWS_FACTOR = 4  # news that are not urgent wait this many times as long
_AT_ONCE = 300  # records; each step also copies the lists of the evidence

_Process = tuple[str, str, str]  # service, holder and reporter


def lasts_in_change(holders: int, timing: Timing) -> float:
    """Return the seconds until the next census while holders follow a change. When their time is over, they become silent."""
    left = timing.window + GRACE - timing.waited
    return min(holders // _HOLDERS_PER_SECOND, _LASTS_MAX, left if left > 0 else _LASTS_MAX)


def watched_accounts(census: Census, evidence: Evidence) -> Steps[set[Holder]]:
    """Return the accounts of the holders that are not connected, or that have a finding and are no followers."""
    followers = {id(holding) for holding, _ in evidence.followers}
    named = {(finding.service, finding.holder) for finding in evidence.findings}
    found = {holding.holder.owner for holding in census.gone}
    for done, holding in enumerate(census.holdings, 1):
        is_named = (holding.service, holding.name) in named or holding.name in census.behind.get(holding.service, ())
        if (is_named and id(holding) not in followers) or any(out_of_contact([holding])):
            found.add(holding.holder.owner)
        if done % AT_ONCE == 0:
            yield
    return found


class RunningCount:
    """One census, and the reports since then. Times are monotonic."""

    def __init__(
        self,
        state: CAState,
        census: Census,
        evidence: Evidence,
        goal: Goal,
        timing: Timing,
        *,
        going: Collection[str] = (),
        watched: Iterable[Holder],
        now: float,
        lasts: float,
    ) -> None:
        """The arguments are those of ``weigh``, and its result. ``watched`` comes from ``watched_accounts``.

        Without news, the count ``lasts`` so many seconds.
        """
        self.evidence = evidence
        self.has_news = False
        self.is_urgent = False
        self.goal = goal
        self.pause = census.pause
        self.census = replace(census, holdings=[])  # they would stay in memory
        self._timing = timing
        self._going = going
        self._number = census.number
        self._unread = deque[Receipt | Reported]()
        self._earliest = now + int(self.pause)
        self._news_due_at = now + _NEWS_FACTOR * int(self.pause)
        self._until = max(self._earliest, now + min(lasts, census.presence_lasts))
        self._acl_index = state.acl.index
        self._edits = state.edits
        self._accounts = {account: _standing(state, account) for account in watched}
        self._followers = {
            _process(holding.reports[0]): (holding, finding)
            for holding, finding in evidence.followers
            if not (self._accounts and holding.holder.owner in self._accounts)
        }
        self._others = {holding.holder for holding in census.holdings if not holding.host_id}

    @property
    def has_followers(self) -> bool:
        """Whether the count still waits for the report of a follower."""
        return bool(self._followers)

    def holds(self, now: float) -> bool:
        """Return whether the next census can wait, as far as ``following`` has seen."""
        if self.is_urgent or (self.has_news and not self._followers):
            return now < self._earliest
        return now < self._until and not (self.has_news and now >= self._news_due_at)

    def following(self, state: CAState, records: Records) -> Steps[None]:
        """Take the records that have arrived. The goal must still be the same."""
        self._unread += records.after(self._number)
        contacts = records.contacts_after(self._number)
        self._number = records.number
        self.is_urgent = self.is_urgent or self._is_edited(state)
        self.has_news = self.has_news or self.is_urgent or self._changes_presence(contacts)
        while self._unread:
            self._take(state, [self._unread.popleft() for _ in range(min(len(self._unread), _AT_ONCE))])
            yield

    def _take(self, state: CAState, arrived: Iterable[Receipt | Reported]) -> None:
        changed = list[Holding]()
        ended = list[FullFinding]()
        moved = list[Holding]()
        for record in arrived:
            if not (isinstance(record, Reported) and _process(record) in self._followers):
                self.has_news = self.has_news or self._is_news(state, record)
                self.is_urgent |= isinstance(record, Reported) and record.obstacle in FAILURES
                continue
            self.has_news = self.has_news or _is_trouble(state, record)
            has_moved = self.goal.lacking(record) is None
            if (has_moved or record.obstacle in FAILURES) and not _has_ended(record):
                holding, finding = self._followers.pop(_process(record))
                process = replace(holding.processes[0], report=record)
                changed.append(replace(holding, reports=(record,), processes=(process,), last_contact=record.seen_at))
                ended.append(finding)
                if has_moved:
                    moved.append(changed[-1])
        if changed:
            # An obstacle counts only near the time of its report.
            timing = replace(self._timing, now=max(holding.last_contact for holding in changed))
            anew = weigh(state, Census(holdings=changed), self.goal, timing, going=self._going)
            self.evidence = self.evidence.revised(ended, anew)
            self.census = self.census.after_moves(moved)

    def _is_news(self, state: CAState, record: Receipt | Reported) -> bool:
        """Return whether a receipt or report can add a finding, or end one."""
        holder = read_holder(record.holder)
        if holder.owner in self._accounts or record.service in self.census.unknown:
            return True
        if isinstance(record, Reported):
            return _is_trouble(state, record) or self.goal.lacking(record) is not None
        if not (holder.host_id or holder in self._others):  # it may never report, like `caserver cert`
            return True
        return state.active_root is None or record.root_id != state.active_root.id

    def _changes_presence(self, contacts: Iterable[ContactRecord]) -> bool:
        """Return whether a contact can change a finding. Otherwise only note that its host is connected."""
        for record in contacts:
            holder = read_holder(record.holder)
            if record.left_at or record.reporter.startswith(WITHOUT_TOKEN) or holder.owner in self._accounts:
                return True
            if holder.host_id:
                self.census.hosts[holder.host_id] = LastSeen(Presence.CONNECTED)
        return False

    def _is_edited(self, state: CAState) -> bool:
        """Return whether an operator may have changed or deleted a holder that has a finding. Logins are no edits."""
        standings = self._accounts.items() if state.acl.index != self._acl_index else ()
        self._acl_index = state.acl.index
        if self._followers and state.edits is not self._edits:
            return True
        return any(_standing(state, account) != standing for account, standing in standings)


def _process(report: Reported) -> _Process:
    return report.service, report.holder, report.reporter


def _has_ended(report: Reported) -> bool:
    return report.is_last or report.is_void


def _is_trouble(state: CAState, report: Reported) -> bool:
    is_refused = lacks_service(state, report.service, read_holder(report.holder))
    return is_refused or _has_ended(report) or report.obstacle in FAILURES


def _standing(state: CAState, owner: Holder) -> object:
    """Select what an operator can change about a holder: its name, its services, and whether it exists."""
    if owner.host_id and (host := state.acl.host(owner.host_id)) is not None:
        return host.name, host.description, host.services, host.is_present
    return owner.kind is Kind.TOKEN and owner.account in state.acl.tokens
