"""The holders as every signal shows them: commands, metrics and the page.

A census walks all holders, and signals ask every few seconds. So a survey is kept until something arrives that can change its
findings. Renewals and logins of healthy holders cannot. The route of the verdict reads only the kept survey, which ``Surveyor.run`` renews.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import cached_property

import structlog
from msgspec import Struct
from msgspec.structs import replace

from caserver.common.awaiting import shielded, wait_at_most, within
from caserver.common.environment import Clock, epoch_seconds
from caserver.common.pod_times import PROJECTION
from caserver.server.holders.attendance import LINGER, Attendance
from caserver.server.holders.census import Census, pause_after
from caserver.server.holders.deleted import lacks_service
from caserver.server.holders.disturbances import disturbance
from caserver.server.holders.evidence import Evidence, Timing, are_confirmed, weigh
from caserver.server.holders.excusals import out_of_contact
from caserver.server.holders.findings import FullFinding
from caserver.server.holders.holding import Holding
from caserver.server.holders.identity import Holder, Kind, read_holder
from caserver.server.holders.presence import Presence, Sighting
from caserver.server.holders.reasons import FAILURES, Reason
from caserver.server.holders.receipt import Receipt
from caserver.server.holders.reported import Goal, Note, Reported, RevocationStep, note_of, takes_reports
from caserver.server.holders.risks import Risk, risks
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

_log = structlog.get_logger("caserver.node.survey")

_Reports = dict[tuple[str, str], Reported]  # by service and reporter


class Survey(Struct, frozen=True, dict=True):
    """The comparison of all holders with the present roots."""

    census: Census  # without its holdings, which would stay in memory
    evidence: Evidence
    timing: Timing
    risks: dict[FullFinding, Risk]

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

    def presence_of(self, host: Host, now: int) -> Sighting:
        """Return whether a host that has joined is connected, and otherwise its last contact."""
        if not host.is_present:
            return Sighting(Presence.GONE, host.proved_at)
        found = self.census.hosts.get(host.id) or self.census.coverage.checked(Sighting(), self.timing.now)
        if found.last_at < host.proved_at and abs(now - host.proved_at) < LINGER:  # its first query follows its login
            return Sighting(Presence.CONNECTED)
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


class _Kept(Struct):
    """A survey, and all that tells whether it still holds."""

    survey: Survey
    ordinal: int  # of the census
    occasion: object
    goal: Goal
    number: int  # of the last receipt or report that was looked at
    acl_index: int  # at the last look
    accounts: dict[Holder, object]  # of the holders that it names, each with its ``_standing``
    earliest: float  # monotonic time before which news cause no further census
    until: float
    edits: object
    others: set[Holder]  # all holders that are no hosts
    roots: object  # ``_roots`` at the time of the census
    pause: float  # least seconds between two censuses of this size


class Surveyor:
    """Takes the surveys of this server, and keeps the latest."""

    def __init__(self, log: Log, receipts: Receipts, clock: Clock) -> None:
        self._log, self._receipts, self._clock = log, receipts, clock
        self._turn = asyncio.Lock()
        self._kept: _Kept | None = None
        self._contacts: dict[str, int] = {}  # by the ID of their host
        self._reports: dict[str, _Reports] = {}  # by the ID of their host
        self._scrape: asyncio.Future[Survey] | None = None
        self.taken = 0  # censuses so far
        self.edition = 0  # rises when a survey says something else than the former one

    async def current(self, *, exact: bool = False) -> Survey:
        """Return a survey with the present findings. Its counts of healthy holders may be old, unless it is ``exact``."""
        before = self.taken
        async with self._turn:
            kept = self._kept
            # Callers that wait together share a census, if it began after they came.
            is_shared = kept is not None and kept.ordinal > before and kept.occasion == self._occasion()
            if kept is None or not (is_shared or (not exact and self._holds(kept))):
                kept = await self._take()
            return kept.survey

    async def latest(self) -> Survey | None:
        """Return the kept survey, and start no census; None if it has compared the holders with other roots."""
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
            pause = _BACKGROUND_FACTOR * self._kept.pause if self._kept else LASTS_IN_DOUBT
            await wait_at_most(self._clock, max(REFRESH, pause), self._log.changed(_roots, roots))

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
        goal, now = self._kept.goal, epoch_seconds(self._clock)
        return {service: are_confirmed(each) for service, each in by_service.items() if _has_goal(each, goal, now)}

    def unverified(self, host_id: str) -> set[str]:
        """Return the services of a host in whose programs nobody has seen the roots; as recent as ``in_effect``."""
        reports = self._reports.get(host_id, {}).values()
        unseen = {report.service for report in reports if note_of(report) != Note.VERIFIED}
        return unseen.union(self._kept.survey.unserved.get(host_id, ()) if self._kept else ())

    def _occasion(self) -> object:
        state, leadership = self._log.state, self._log.leadership
        roots = state.roots_index, disturbance(state, leadership), state.revocation, state.dismissed
        return roots, links(state, leadership), takes_reports(state, leadership)

    def _holds(self, kept: _Kept) -> bool:
        state, now = self._log.state, self._clock.monotonic()
        if now >= kept.until or kept.occasion != self._occasion():
            return False
        if self._changes_presence(self._receipts.contacts_after(kept.number), kept) or self._has_lost_grant(kept):
            kept.until = kept.earliest
        arrived, kept.number = self._receipts.after(kept.number), self._receipts.number
        standings, kept.acl_index = kept.accounts.items() if state.acl.index != kept.acl_index else (), state.acl.index
        self._note_contacts(arrived)
        if any(_is_news(each, kept, state) for each in arrived) or any(
            _standing(state, account) != standing for account, standing in standings
        ):
            kept.until = kept.earliest
        return now < kept.until

    def _changes_presence(self, contacts: Iterable[Attendance], kept: _Kept) -> bool:
        """Return whether a contact can change a finding. Otherwise only note that its host is connected."""
        for record in contacts:
            holder = read_holder(record.holder)
            if record.left_at or holder.owner in kept.accounts:
                return True
            if holder.host_id:
                kept.survey.census.hosts[holder.host_id] = Sighting(Presence.CONNECTED)
        return False

    def _has_lost_grant(self, kept: _Kept) -> bool:
        """Return whether a host reports on a service that an operator has just taken from it. Logins are no edits."""
        state = self._log.state
        if state.edits is kept.edits:
            return False
        kept.edits = state.edits
        served = ((host_id, service) for host_id, reports in self._reports.items() for service, _ in reports)
        return any(lacks_service(state, service, Holder(Kind.HOST, host_id)) for host_id, service in served)

    def _note_contacts(self, arrived: Iterable[Receipt | Reported]) -> None:
        now = epoch_seconds(self._clock)
        for each in arrived:
            if host_id := read_holder(each.holder).host_id:
                at = each.seen_at if isinstance(each, Reported) else int(each.at)
                self._contacts[host_id] = min(now, max(at, self._contacts.get(host_id, 0)))
                if isinstance(each, Reported):
                    self._note_report(host_id, each)

    def _note_report(self, host_id: str, report: Reported) -> None:
        known, key = self._reports.setdefault(host_id, {}), (report.service, report.reporter)
        if known.get(key, report).at <= report.at:
            known[key] = report

    async def _take(self) -> _Kept:
        self.taken += 1
        receipts, state, occasion, number = self._receipts, self._log.state, self._occasion(), self._receipts.number
        census, goal = await receipts.census(state, always=True), Goal.of_today(state)
        at = epoch_seconds(self._clock)
        waited = _since_last_change(state, at) if goal.step is RevocationStep.SHORTEN else None
        timing = Timing.of(state, at, receipts.window(state), waited=waited, at_most=receipts.running_for)
        evidence, holdings = weigh(state, census, goal, timing), census.holdings
        found = risks(state, holdings, evidence.findings, goal, timing)
        survey = Survey(replace(census, holdings=[]), evidence, timing, found)
        hosts = sorted((each for each in holdings if each.host_id), key=lambda each: each.last_contact)
        self._contacts = {each.host_id: each.last_contact for each in hosts}
        self._reports = {}
        for holding in hosts:
            for report in holding.running:
                self._note_report(holding.host_id, report)
        self.edition += not (self._kept and self._kept.survey.says_the_same(survey))
        now, lasts = self._clock.monotonic(), min(_lasts(survey), census.presence_lasts)
        pause = pause_after(len(holdings))
        earliest = now + int(pause)
        accounts = {each: _standing(state, each) for each in _accounts(survey, holdings)} if lasts else {}
        others = {holding.holder for holding in holdings if not holding.host_id}
        until = max(earliest, now + lasts)
        self._kept = _Kept(
            survey,
            self.taken,
            occasion,
            goal,
            number,
            state.acl.index,
            accounts,
            earliest,
            until,
            state.edits,
            others,
            _roots(state, self._log.leadership),
            pause,
        )
        return self._kept


def _roots(state: CAState, _leadership: Leadership) -> object:
    return state.roots_index, state.restored_index


def _has_goal(running: list[Reported], goal: Goal, now: int) -> bool:
    return bool(running) and all(goal.lacking(each) is None and each.not_after > now for each in running)


def _since_last_change(state: CAState, now: int) -> int | None:
    """Return the seconds since the last change of the roots; None if its request is forgotten."""
    return next((abs(now - each.at) for each in state.requests.values() if each.index == state.roots_index), None)


def _accounts(survey: Survey, holdings: Sequence[Holding]) -> set[Holder]:
    """Return the accounts of the holders that a survey names, or that are not connected."""
    named = {*survey.by_name, *((service, name) for service, names in survey.census.behind.items() for name in names)}
    absent = [*survey.census.gone, *(holding for holding, _ in out_of_contact(holdings))]
    listed = (holding for holding in holdings if (holding.service, holding.name) in named)
    return {holding.holder.owner for holding in (*absent, *listed)}


def _lasts(survey: Survey) -> float:
    timing, census = survey.timing, survey.census
    if survey.evidence.moving or timing.is_early:  # after a rotation, or the start of this server
        return 0.0
    if survey.evidence.findings and any(each.delivered_at + PROJECTION > timing.now for each in census.pods):
        return 0.0  # a kubelet is writing a new leaf, and no receipt tells when it has
    if census.unknown or census.unlisted:
        return LASTS_IN_DOUBT
    return LASTS_WITH_FINDINGS if survey.evidence.findings or census.behind else LASTS


def _is_news(arrived: Receipt | Reported, kept: _Kept, state: CAState) -> bool:
    """Return whether a receipt or report can add a finding, or end one."""
    holder = read_holder(arrived.holder)
    if holder.owner in kept.accounts or arrived.service in kept.survey.census.unknown:
        return True
    if isinstance(arrived, Reported):
        is_refused = lacks_service(state, arrived.service, holder)
        return is_refused or arrived.is_last or arrived.obstacle in FAILURES or kept.goal.lacking(arrived) is not None
    if not (holder.host_id or holder in kept.others):  # it may never report, like `caserver cert`
        return True
    return state.active_root is None or arrived.root_id != state.active_root.id


def _standing(state: CAState, owner: Holder) -> object:
    """Select what an operator can change about a holder: its name, its services, and whether it exists."""
    if owner.host_id and (host := state.acl.host(owner.host_id)) is not None:
        return host.name, host.description, host.services, host.is_present
    return owner.kind is Kind.TOKEN and owner.account in state.acl.tokens
