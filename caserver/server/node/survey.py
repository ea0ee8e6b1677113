"""The holders as every signal shows them: commands, metrics and the page.

A census walks all holders, and signals ask every few seconds. So a survey is kept until something arrives that can change its
findings (``holders.running_count``). Renewals, logins and the moves of healthy holders cannot. The route of the verdict reads
the survey that ``Surveyor.run`` keeps.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from functools import cached_property
from math import inf
from operator import attrgetter

import structlog
from msgspec import Struct
from msgspec.structs import replace

from caserver.common.awaiting import shielded, wait_at_most, within
from caserver.common.environment import Clock, epoch_seconds
from caserver.common.long_work import Steps, in_turns
from caserver.common.pod_times import PROJECTION
from caserver.pki.effect_report import Obstacle
from caserver.server.holders.census import AT_ONCE, Census
from caserver.server.holders.contacts import LINGER
from caserver.server.holders.deleted import lacks_service
from caserver.server.holders.disturbances import disturbance
from caserver.server.holders.evidence import Evidence, Timing, are_confirmed, weighing
from caserver.server.holders.findings import FullFinding
from caserver.server.holders.holding import Holding
from caserver.server.holders.identity import Holder, Kind, read_holder
from caserver.server.holders.presence import LastSeen, Presence
from caserver.server.holders.reasons import FAILURES, Reason
from caserver.server.holders.receipt import Receipt
from caserver.server.holders.reported import Goal, Note, Reported, RevocationStep, note_of, takes_reports
from caserver.server.holders.risks import Risk, risks
from caserver.server.holders.running_count import RunningCount, lasts_in_change, watched_accounts
from caserver.server.node.receipts import Receipts
from caserver.server.raft.ports import Leadership
from caserver.server.replication.log import Log
from caserver.server.replication.selectors import links
from caserver.server.state.stored.login import Host
from caserver.server.state.stored.model import CAState

# Seconds that a survey lasts without news. Only time makes a failing holder silent, or ends the leaf of a stopped one.
LASTS_IN_DOUBT, LASTS_WITH_FINDINGS, LASTS = 10.0, 60.0, 600.0
_LOOK_EVERY = 1.0  # seconds, during a blocking query
_PROMPT = 0.5  # seconds that a scrape waits for a survey
REFRESH = 2.0  # least seconds between two looks in the background
_BACKGROUND_FACTOR = 6  # in a large fleet, the background pauses this many times as long as callers do
UNREAD_FOR = 3600.0  # seconds after the last call of ``latest``; then the background no longer counts a large fleet

_log = structlog.get_logger("caserver.node.survey")

_Reports = dict[tuple[str, str], Reported]  # by service and reporter


class Survey(Struct, frozen=True, dict=True):
    """The comparison of all holders with the present roots."""

    census: Census  # without its holdings, which would stay in memory
    evidence: Evidence
    timing: Timing
    risks: dict[FullFinding, Risk]
    reissued: int  # leaves that a rotation replaces

    @cached_property
    def failing(self) -> list[FullFinding]:
        """The holders that report a failure, whether they are behind or not."""
        return [each for each in self.evidence.findings if each.reason in FAILURES]

    @cached_property
    def at_risk(self) -> list[FullFinding]:
        """The holders whose own reports show that they break unless an operator acts."""
        return [each for each, risk in self.risks.items() if risk.is_reported]

    @cached_property
    def by_name(self) -> dict[tuple[str, str], FullFinding]:
        """The findings by service and holder."""
        return {(each.service, each.holder): each for each in reversed(self.evidence.findings)}

    @cached_property
    def by_host(self) -> dict[str, list[FullFinding]]:
        """The findings by the ID of their host."""
        found: dict[str, list[FullFinding]] = {}
        for each in self.evidence.findings:
            found.setdefault(each.host_id, []).append(each)
        return found

    @cached_property
    def unserved(self) -> dict[str, list[str]]:
        """The unverified services on which no agent reports, by the ID of their host."""
        found: dict[str, list[str]] = {}
        for finding in self.evidence.unverified:
            if finding.reason in {Reason.REMOVED, Reason.REPLACED, Reason.NO_REPORTS}:
                found.setdefault(finding.host_id, []).append(finding.service)
        return found

    def presence_of(self, host: Host, now: int) -> LastSeen:
        """Return whether a host that has joined is connected, and otherwise its last contact."""
        if not host.is_present:
            return LastSeen(Presence.GONE, host.proved_at)
        found = self.census.hosts.get(host.id) or self.census.coverage.checked(LastSeen(), self.timing.now)
        if found.last_at < host.proved_at and abs(now - host.proved_at) < LINGER:  # its first query follows its login
            return LastSeen(Presence.CONNECTED)
        return replace(found, last_at=max(found.last_at, host.proved_at))

    def problems(self, most: int, search: str = "") -> list[FullFinding]:
        """Return the first failing holders, and the first at risk, of services with this text in their name."""
        kinds = ([each for each in kind if search in each.service][:most] for kind in (self.failing, self.at_risk))
        return [*dict.fromkeys(each for kind in kinds for each in kind)]

    def followed(self, count: RunningCount, now: int) -> Survey:
        """Return the survey after some followers have moved."""
        evidence = count.evidence
        left = set(evidence.findings) if self.risks else set()
        found = {finding: risk for finding, risk in self.risks.items() if finding in left}
        passed = max(0, now - self.timing.now)
        timing = replace(self.timing, now=now, age=self.timing.age + passed, waited=self.timing.waited + passed)
        return Survey(count.census, evidence, timing, found, self.reissued)

    def says_the_same(self, other: Survey) -> bool:
        """Return whether both name the same holders for the same reasons."""
        mine, theirs = self.census, other.census
        is_as_present = (self.evidence.away, self.evidence.unsure) == (other.evidence.away, other.evidence.unsure)
        return (
            is_as_present
            and self.evidence.findings == other.evidence.findings
            and ((mine.behind, mine.unknown, mine.unlisted) == (theirs.behind, theirs.unknown, theirs.unlisted))
        )


class _Kept(Struct):
    """A survey, and all that tells whether it still holds."""

    survey: Survey
    count: RunningCount
    ordinal: int  # of the census
    occasion: object
    roots: object  # ``_roots`` at the time of the census
    number: int  # of the last receipt or report that was looked at
    edits: object
    had_followers: bool


class Surveyor:
    """Takes the surveys of this server, and keeps the latest."""

    def __init__(self, log: Log, receipts: Receipts, clock: Clock) -> None:
        self._log, self._receipts, self._clock = log, receipts, clock
        self._turn = asyncio.Lock()
        self._kept: _Kept | None = None
        self._contacts: dict[str, int] = {}  # by the ID of their host
        self._reports: dict[str, _Reports] = {}  # by the ID of their host
        self._scrape: asyncio.Future[Survey] | None = None
        self._read_at = -inf  # monotonic; the last call of ``latest``
        self._wake_up: asyncio.Event | None = None  # while the background waits for that call
        self.taken = 0  # censuses so far
        self.edition = 0  # rises when a survey says something else than the former one

    async def current(self, *, exact: bool = False) -> Survey:
        """Return a survey with the present findings. Its counts of healthy holders may be old, unless it is ``exact``.

        An exact survey needs no census while followers are behind, because it then says "not yet" anyway.
        """
        before = self.taken
        async with self._turn:
            kept = self._kept
            # Callers that wait together share a census, if it began after they came.
            is_shared = kept is not None and kept.ordinal > before and kept.occasion == self._occasion()
            if kept is None or not (
                is_shared or (await self._holds(kept) and (not exact or _is_under_way(kept.count)))
            ):
                kept = await self._take()
            return kept.survey

    async def latest(self) -> Survey | None:
        """Return the survey that the background keeps; None if it has compared the holders with other roots."""
        self._read_at = self._clock.monotonic()
        if self._wake_up is not None:
            self._wake_up.set()
            self._wake_up = None
            return await self.current()
        async with self._turn:
            kept = self._kept
            return kept.survey if kept and kept.roots == _roots(self._log.state, self._log.leadership) else None

    async def run(self) -> None:
        """Renew the kept survey when it is outdated, until cancelled."""
        while True:
            roots = _roots(self._log.state, self._log.leadership)
            try:
                await self.current()
            except Exception:  # noqa: BLE001 - a bug here must not stop the CA; it is logged with its traceback
                _log.exception("cannot count the holders")
                self._kept = None
            pause = _BACKGROUND_FACTOR * self._kept.count.pause if self._kept else LASTS_IN_DOUBT
            await wait_at_most(self._clock, max(REFRESH, pause), self._log.changed(_roots, roots))
            if self._kept and pause > REFRESH and self._clock.monotonic() > self._read_at + UNREAD_FOR:
                self._wake_up = asyncio.Event()
                await self._wake_up.wait()

    async def promptly(self) -> Survey | None:
        """As ``current``, but return the former survey rather than wait for a server that hangs."""
        if self._scrape is None or self._scrape.done():
            self._scrape = asyncio.ensure_future(self.current())
        with suppress(TimeoutError):
            return await within(self._clock, _PROMPT, shielded(self._scrape))
        return self._kept.survey if self._kept else None

    async def changed(self, edition: int) -> None:
        """Wait for a survey after this edition."""
        while True:
            await self.current()
            if self.edition != edition:
                return
            await self._clock.sleep(_LOOK_EVERY)

    def last_contact(self, host_id: str) -> int:
        """Return when a host has last got a leaf or reported, as of the last call of ``current``; 0 if that is unknown."""
        return self._contacts.get(host_id, 0)

    def in_effect(self, host_id: str) -> dict[str, bool]:
        """Return the services for which a host has reported the present roots and a leaf under them.

        The value says whether their programs have confirmed that; otherwise only the files were written. Like
        ``last_contact``, this includes the reports that have arrived since the last census.
        """
        by_service: dict[str, list[Reported]] = {}
        for each in self._reports.get(host_id, {}).values():
            if not (each.is_void or (each.is_last and each.is_transient)):
                by_service.setdefault(each.service, []).append(each)
        if self._kept is None:
            return {}
        goal, now = self._kept.count.goal, epoch_seconds(self._clock)
        return {service: are_confirmed(each) for service, each in by_service.items() if _has_goal(each, goal, now)}

    def settled_at(self, host_id: str) -> dict[str, float | None]:
        """Return the time of the latest report on each service of a host; None while it says that a program is loading."""
        reports = sorted(self._reports.get(host_id, {}).values(), key=attrgetter("at"))
        return {each.service: None if each.obstacle == Obstacle.LOADING else each.at for each in reports}

    def unverified(self, host_id: str) -> set[str]:
        """Return the services of a host in whose programs nobody has seen the roots; as recent as ``in_effect``."""
        reports = self._reports.get(host_id, {}).values()
        unseen = {report.service for report in reports if note_of(report) != Note.VERIFIED}
        return unseen.union(self._kept.survey.unserved.get(host_id, ()) if self._kept else ())

    def _occasion(self) -> object:
        state, leadership = self._log.state, self._log.leadership
        roots = state.roots_index, disturbance(state, leadership), state.revocation, state.dismissed, state.denied
        return roots, links(state, leadership), takes_reports(state, leadership)

    async def _holds(self, kept: _Kept) -> bool:
        """Take the records that have arrived, and return whether the next census can wait."""
        count = kept.count
        if kept.occasion != self._occasion() or not count.holds(self._clock.monotonic()):
            return False
        count.is_urgent = count.is_urgent or self._is_outdated_by_edit(kept)
        await in_turns(self._clock, count.following(self._log.state, self._receipts))
        if kept.had_followers and not count.has_followers:  # only a census may say that all have moved
            return False
        self._note_contacts(self._receipts.after(kept.number))
        kept.number = self._receipts.number
        if count.evidence is not kept.survey.evidence:
            kept.survey = kept.survey.followed(count, epoch_seconds(self._clock))
            self.edition += 1
        return count.holds(self._clock.monotonic())

    def _is_outdated_by_edit(self, kept: _Kept) -> bool:
        """Return whether an operator has just deleted a host that blocks, or taken a reported service from a host.

        Logins are no edits.
        """
        state = self._log.state
        if state.edits is kept.edits:
            return False
        kept.edits = state.edits
        if any(each.host_id and not state.acl.host(each.host_id) for each in kept.survey.evidence.blockers):
            return True
        served = ((host_id, service) for host_id, reports in self._reports.items() for service, _ in reports)
        return any(lacks_service(state, service, Holder(Kind.HOST, host_id)) for host_id, service in served)

    def _note_contacts(self, arrived: Iterable[Receipt | Reported]) -> None:
        now = epoch_seconds(self._clock)
        for each in arrived:
            if host_id := read_holder(each.holder).host_id:
                at = each.seen_at if isinstance(each, Reported) else int(each.at)
                self._contacts[host_id] = min(now, max(at, self._contacts.get(host_id, 0)))
                if isinstance(each, Reported):
                    _note_report(self._reports.setdefault(host_id, {}), each)

    async def _take(self) -> _Kept:
        self.taken += 1
        receipts, state, occasion = self._receipts, self._log.state, self._occasion()
        census, goal = await receipts.census(state, always=True), Goal.of_today(state)
        leaves = await in_turns(self._clock, receipts.counting_reissued(state))
        at = epoch_seconds(self._clock)
        waited = _since_last_change(state, at) if goal.step is RevocationStep.SHORTEN else None
        timing = Timing.of(state, at, receipts.window(state, leaves), waited=waited, at_most=receipts.running_for)
        evidence = await in_turns(self._clock, weighing(state, census, goal, timing))
        found = await in_turns(self._clock, risks(state, census.holdings, evidence.findings, goal, timing))
        survey = Survey(replace(census, holdings=[]), evidence, timing, found, leaves)
        watched = await in_turns(self._clock, watched_accounts(census, evidence))
        self._contacts, self._reports = await in_turns(self._clock, _by_host(census.holdings))
        self.edition += not (self._kept and self._kept.survey.says_the_same(survey))
        lasts = _lasts(survey, len(census.holdings))
        count = RunningCount(
            state, census, evidence, goal, timing, watched=watched, now=self._clock.monotonic(), lasts=lasts
        )
        roots = _roots(state, self._log.leadership)
        self._kept = _Kept(survey, count, self.taken, occasion, roots, census.number, state.edits, count.has_followers)
        return self._kept


def _by_host(holdings: Iterable[Holding]) -> Steps[tuple[dict[str, int], dict[str, _Reports]]]:
    """Return the last contact and the reports of each host."""
    contacts = dict[str, int]()
    reports = dict[str, _Reports]()
    for done, holding in enumerate(holdings, 1):
        if host_id := holding.host_id:
            contacts[host_id] = max(holding.last_contact, contacts.get(host_id, 0))
            for report in holding.running:
                _note_report(reports.setdefault(host_id, {}), report)
        if done % AT_ONCE == 0:
            yield
    return contacts, reports


def _note_report(known: _Reports, report: Reported) -> None:
    key = report.service, report.reporter
    if known.get(key, report).at <= report.at:
        known[key] = report


def _is_under_way(count: RunningCount) -> bool:
    return count.has_followers and not count.has_news


def _roots(state: CAState, _leadership: Leadership) -> object:
    return state.roots_index, state.restored_index


def _has_goal(running: list[Reported], goal: Goal, now: int) -> bool:
    return bool(running) and all(goal.lacking(each) is None and each.not_after > now for each in running)


def _since_last_change(state: CAState, now: int) -> int | None:
    """Return the seconds since the last change of the roots; None if its request is forgotten."""
    return next((abs(now - each.at) for each in state.requests.values() if each.index == state.roots_index), None)


def _lasts(survey: Survey, holders: int) -> float:
    timing, census = survey.timing, survey.census
    if survey.evidence.findings and any(each.delivered_at + PROJECTION > timing.now for each in census.pods):
        return 0.0  # a kubelet is writing a new leaf, and no receipt tells when it has
    lasts = LASTS_WITH_FINDINGS if survey.evidence.findings or census.behind else LASTS
    if census.unknown or census.unlisted:
        lasts = LASTS_IN_DOUBT
    if survey.evidence.moving or timing.is_early:  # after a rotation, or the start of this server
        return min(lasts, lasts_in_change(holders, timing))
    return lasts
