"""The holders as every signal shows them: commands, metrics and the page.

A survey judges one census. Signals ask every few seconds, so they share a survey for as long as ``holders.census_keeper`` keeps
its census. The route of the verdict reads the survey that ``Surveyor.run`` keeps.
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
from caserver.server.holders.census_keeper import PAUSES_AT_REST, CensusKeeper, KeptCensus
from caserver.server.holders.contacts import LINGER
from caserver.server.holders.evidence import Evidence, Timing, are_confirmed, weighing
from caserver.server.holders.findings import FullFinding
from caserver.server.holders.holding import Holding
from caserver.server.holders.identity import read_holder
from caserver.server.holders.presence import LastSeen, Presence
from caserver.server.holders.reasons import FAILURES, Reason
from caserver.server.holders.reported import Goal, Note, Reported, RevocationStep, note_of
from caserver.server.holders.risks import Risk, risks
from caserver.server.node.receipts import Receipts
from caserver.server.raft.ports import Leadership
from caserver.server.replication.log import Log
from caserver.server.state.stored.login import Host
from caserver.server.state.stored.model import CAState

# Seconds that a survey lasts if no record arrives. Only time makes a failing holder silent, or ends the leaf of a stopped one.
LASTS_IN_DOUBT, LASTS_WITH_FINDINGS, LASTS = 10.0, 60.0, 600.0
_POLL_EVERY = 1.0  # seconds, during a blocking query
_PROMPT = 0.5  # seconds that a scrape waits for a survey
REFRESH = 2.0  # least seconds between two surveys in the background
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
    def denied(self) -> list[FullFinding]:
        """The holders that still serve a denied service."""
        return [each for each in self.evidence.blockers if each.reason == Reason.DENIED]

    @cached_property
    def by_name(self) -> dict[tuple[str, str], FullFinding]:
        """The findings by service and holder."""
        return {(each.service, each.holder): each for each in reversed(self.evidence.findings)}

    @cached_property
    def by_host(self) -> dict[str, list[FullFinding]]:
        """The findings by the ID of their host."""
        found: dict[str, list[FullFinding]] = {}
        unnoticed = (each for each in self.denied if (each.service, each.holder) not in self.by_name)
        for each in (*self.evidence.findings, *unnoticed):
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

    @cached_property
    def without_reload(self) -> dict[str, list[str]]:
        """The services whose programs nothing tells to load new files, by the ID of their host."""
        found: dict[str, list[str]] = {}
        for finding in self.evidence.unverified:
            if finding.lacks_reload:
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

    def says_the_same(self, other: Survey) -> bool:
        """Return whether both name the same holders for the same reasons."""
        mine, theirs = self.census, other.census
        is_as_present = (self.evidence.away, self.evidence.unsure) == (other.evidence.away, other.evidence.unsure)
        return (
            is_as_present
            and self.evidence.findings == other.evidence.findings
            and ((mine.behind, mine.unknown, mine.unlisted) == (theirs.behind, theirs.unknown, theirs.unlisted))
        )


class _Kept(Struct, frozen=True):
    """A survey, and the facts that its later readers need."""

    survey: Survey
    goal: Goal
    serial: int  # of its census
    roots: object  # ``_roots`` at the time of the census
    pause: float  # of the census, while it had its holdings
    lasts: float  # seconds in which time alone changes no finding


class Surveyor:
    """Judges the censuses of this server for the signals, and keeps the latest survey."""

    def __init__(self, log: Log, receipts: Receipts, censuses: CensusKeeper, clock: Clock) -> None:
        self._log = log
        self._receipts = receipts
        self._censuses = censuses
        self._clock = clock
        self._turn = asyncio.Lock()
        self._kept: _Kept | None = None
        self._contacts: dict[str, int] = {}  # by the ID of their host
        self._reports: dict[str, _Reports] = {}  # by the ID of their host
        self._noted = 0  # number of the last record in those two
        self._scrape: asyncio.Future[Survey] | None = None
        self._read_at = -inf  # monotonic; the last call of ``latest``
        self._wake_up: asyncio.Event | None = None  # while the background waits for that call
        self.edition = 0  # rises when a survey says something else than the former one

    @property
    def taken(self) -> int:
        """The number of censuses so far."""
        return self._censuses.taken

    async def current(self, *, exact: bool = False) -> Survey:
        """Return the survey of a recent census. An ``exact`` survey has a fresh census, unless it says "not yet" anyway.

        Example: ``rotate -wait`` asks every second. While 4,000 agents are moving, it gets the kept survey. Only a fresh
        census tells it that no agent is behind.
        """
        censuses = self._censuses
        since = censuses.taken
        async with self._turn:
            lasts = self._kept.lasts if self._kept and self._kept.serial == censuses.taken else 0.0
            survey = await self._survey_of(await censuses.recent(since, lasts=lasts))
            if exact and not survey.evidence.moving_reporters:
                survey = await self._survey_of(await censuses.fresh(since))
            self._note_contacts()
            return survey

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
            pause = PAUSES_AT_REST * self._kept.pause if self._kept else LASTS_IN_DOUBT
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
            await self._clock.sleep(_POLL_EVERY)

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
        goal, now = self._kept.goal, epoch_seconds(self._clock)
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

    def _note_contacts(self) -> None:
        """Read the records since the census. Otherwise a host that has just joined a large fleet would seem to have no leaf."""
        now = epoch_seconds(self._clock)
        arrived = self._receipts.after(self._noted)
        self._noted = self._receipts.number
        for each in arrived:
            if host_id := read_holder(each.holder).host_id:
                at = each.seen_at if isinstance(each, Reported) else int(each.at)
                self._contacts[host_id] = min(now, max(at, self._contacts.get(host_id, 0)))
                if isinstance(each, Reported):
                    _note_report(self._reports.setdefault(host_id, {}), each)

    async def _survey_of(self, latest: KeptCensus) -> Survey:
        """Judge a census, unless the kept survey has done that."""
        if self._kept and self._kept.serial == latest.serial:
            return self._kept.survey
        receipts, state, census = self._receipts, latest.state, latest.census
        goal = Goal.of_today(state)
        leaves = await in_turns(self._clock, receipts.counting_reissued(state))
        at = epoch_seconds(self._clock)
        waited = _since_last_change(state, at) if goal.step is RevocationStep.SHORTEN or goal.leaving else None
        timing = Timing.of(state, at, receipts.window(state, leaves), waited=waited, at_most=receipts.running_for)
        evidence = await in_turns(self._clock, weighing(state, census, goal, timing))
        found = await in_turns(self._clock, risks(state, census.holdings, evidence.findings, goal, timing))
        survey = Survey(replace(census, holdings=[]), evidence, timing, found, leaves)
        self._contacts, self._reports = await in_turns(self._clock, _by_host(census.holdings))
        self._noted = census.number
        self.edition += not (self._kept and self._kept.survey.says_the_same(survey))
        roots = _roots(state, self._log.leadership)
        self._kept = _Kept(survey, goal, latest.serial, roots, census.pause, _lasts(survey))
        return survey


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


def _roots(state: CAState, _leadership: Leadership) -> object:
    return state.roots_index, state.restored_index


def _has_goal(running: list[Reported], goal: Goal, now: int) -> bool:
    return bool(running) and all(goal.lacking(each) is None and each.not_after > now for each in running)


def _since_last_change(state: CAState, now: int) -> int | None:
    """Return the seconds since the last change of the roots; None if its request is forgotten."""
    return next((abs(now - each.at) for each in state.requests.values() if each.index == state.roots_index), None)


def _lasts(survey: Survey) -> float:
    """Return the seconds in which time alone changes no finding."""
    timing, census = survey.timing, survey.census
    if survey.evidence.moving or timing.is_early:  # after a rotation, or the start of this server
        return 0.0
    if survey.evidence.findings and any(each.delivered_at + PROJECTION > timing.now for each in census.pods):
        return 0.0  # a kubelet is writing a new leaf, and no receipt tells when it has
    if census.unknown or census.unlisted:
        return LASTS_IN_DOUBT
    return LASTS_WITH_FINDINGS if survey.evidence.findings or census.behind else LASTS
