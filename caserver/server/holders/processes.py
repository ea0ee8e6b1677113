"""Finds the processes of a holder: whether each one is connected, away or gone, and still serves the service. Pure.

Silence never ends a process, because programs outlast their agent.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from caserver.pki.effect_report import Obstacle
from caserver.server.holders.contacts import LINGER, WITHOUT_TOKEN, ContactRecord, reader_of
from caserver.server.holders.deleted import lacks_service
from caserver.server.holders.failures import StoredFailures
from caserver.server.holders.holding import Process, process_id
from caserver.server.holders.identity import UNKNOWN, Holder, Kind, read_holder
from caserver.server.holders.pod_table import MaySign
from caserver.server.holders.pods import PodReceipt
from caserver.server.holders.presence import Coverage, LastSeen, LastSeenTable, Presence
from caserver.server.holders.reasons import Reason
from caserver.server.holders.receipt import Receipt
from caserver.server.holders.reported import GRACE, LostReport, Note, NotedReport, Reported, note_of
from caserver.server.holders.unrecognized import CallsWithoutToken
from caserver.server.state.stored.model import CAState

_SINGLE_RUN = "-once"  # enters the IDs of stored skips and dismissals
_RETIRED = " without "  # the same


class Processes:
    """Joins reports, contacts and the decisions of operators for one census."""

    def __init__(
        self,
        state: CAState,
        coverage: Coverage,
        renamed: Mapping[str, str],
        now: int,
        records_began_at: float,
        *,
        may_sign: MaySign,
    ) -> None:
        """``renamed`` has the present ID of each host whose machine has joined again."""
        self._state = state
        self._coverage = coverage
        self._renamed = renamed
        self._now = now
        self._records_began_at = records_began_at
        self._may_sign = may_sign
        self._failures = StoredFailures(state)
        self.seen = LastSeenTable()
        self._calls = CallsWithoutToken()
        self.is_fleeting = False  # only a recent report shows that some process is connected
        self._called_at = dict[str, float]()  # the latest contact with any token, by reporter
        self._connected = dict[tuple[str, str], Holder]()  # an owner of each connected agent, by place and reporter
        self._orders = dict[tuple[str, Holder, str], float]()  # the latest, by service and process

    def add(self, record: ContactRecord) -> None:
        """Take the record of a contact."""
        caller, last_seen = self._caller(record.holder), self._coverage.of_record(record, self._now)
        if record.reporter.startswith(WITHOUT_TOKEN):
            self._calls.add_call(caller, record.reporter.removeprefix(WITHOUT_TOKEN), last_seen)
        else:
            self._calls.add_agent(caller, record.reporter, last_seen)
            self.seen.add(record, caller, last_seen)
            if last_seen.presence is Presence.CONNECTED and not caller.host_id:
                self._connected[caller.place, record.reporter] = caller.owner
            if caller.kind is Kind.TOKEN:
                self._called_at[record.reporter] = max(last_seen.called_at, self._called_at.get(record.reporter, 0))

    def add_order(self, service: str, holder: str, reporter: str, at: float) -> None:
        """Take an order that only the ledger shows."""
        caller = self._caller(holder)
        self._calls.add_agent(caller, reporter, LastSeen(Presence.AWAY, int(at), at))
        key = service, caller.at_any_address, reporter
        self._orders[key] = max(at, self._orders.get(key, at))

    def of_receipt(self, holder: Holder, leaf: Receipt) -> Process:
        """Return the process of a holder that does not report."""
        if isinstance(leaf, PodReceipt):  # its signer says when it ends
            return Process(None, LastSeen(Presence.UNKNOWN))
        caller = self._caller(leaf.holder)
        if self.seen.follows(caller, leaf.service, from_cache=bool(leaf.cache)):
            return Process(None, LastSeen(Presence.CONNECTED, int(leaf.at), leaf.at))
        contacts = None if leaf.cache else self.seen.of_unnamed(caller, is_latest=True)
        last_seen = LastSeen(Presence.AWAY, int(leaf.at), leaf.at).joined(contacts)
        reporter = reader_of(leaf.service)
        if holder == UNKNOWN:  # each loss of the records adds holders, which an earlier dismissal must not cover
            reporter += f" since {self._records_began_at}"
        return self._process(holder, reporter, leaf, self._coverage.checked(last_seen, self._now))

    def of_reports(self, holder: Holder, leaf: Receipt, reports: Sequence[Reported]) -> list[Process]:
        """Return the processes that have sent these reports on one service. ``reports`` has the latest first."""
        lasting = [report for report in reports if not (report.is_last and report.is_transient)]
        has_leaf = bool(leaf.index) and leaf.not_after > self._now
        found = list[Process]()
        for report in lasting:
            process = self._of_report(holder, leaf, report, is_latest=report is lasting[0])
            if process.id and not process.retired and self._is_replaced(report, lasting, process.last_failure):
                process = replace(process, retired=Reason.REPLACED, may_run=not process.is_away)
            if process.is_away and not process.has_ended and self._calls_as_another(holder, report.reporter):
                process = replace(process, has_other_token=True)
            if has_leaf or note_of(report) != Note.NO_LEAF or not (process.is_away or process.retired):
                found.append(process)
        return found

    def _of_report(self, holder: Holder, leaf: Receipt, report: Reported, *, is_latest: bool) -> Process:
        caller = self._caller(report.holder)
        report, listing = self._with_listing(report, caller)
        served_at = self._served_at(report, caller)
        is_unlisted = bool(listing and served_at < listing.listed_at and report.service not in listing.services)
        # A single run may share its name with an agent that has other services. It is a process of its own.
        is_apart = is_unlisted and report.is_last and note_of(report) != Note.SHUTS_DOWN
        if is_apart:  # only a leaf of its service shows that it has called again
            reporter = report.reporter + _SINGLE_RUN
            contacts = None if leaf.cache else LastSeen(Presence.AWAY, int(leaf.at), leaf.at)
        else:
            reporter = report.reporter
            contacts = self.seen.named.get((caller.at_any_address, reporter))
        if not (listing or report.is_last) and (unnamed := self.seen.of_unnamed(caller, is_latest=is_latest)):
            contacts = unnamed.joined(contacts)
        if served_at > report.at:
            contacts = LastSeen(Presence.AWAY, int(served_at), served_at).joined(contacts)
        process = self._process(holder, reporter, report, self._last_seen(report, contacts), is_listed=bool(listing))
        is_dropped = bool(holder.host_id) and self._state.acl.host(holder.host_id) is None
        if (process.id or is_dropped) and (calls := self._calls.of(caller, reporter)):
            process = self._without_token(process, report, calls, is_dropped=is_dropped)
        elif is_dropped and not process.id:  # its query from before the restore still waits
            process = replace(process, report=replace(report, obstacle=Reason.NO_TOKEN, seen_at=self._now))
        if is_unlisted and not is_apart:
            return self._unlisted(process, report, holder, served_at)
        if lacks_service(self._state, report.service, holder):
            return self._without_grant(process, report)
        return self._by_permission(process, report, holder)

    def _unlisted(self, process: Process, report: Reported, holder: Holder, served_at: float) -> Process:
        """Retire a process from a service. A Secret becomes a process of its own, so that a dismissal can name it alone."""
        if holder.keeps_secrets and process.last_seen.presence is not Presence.GONE:
            name, last_seen = (
                report.reporter + _RETIRED + report.service,
                LastSeen(Presence.AWAY, report.seen_at, served_at),
            )
            process = self._process(holder, name, report, last_seen, is_listed=True)
        return replace(process, retired=Reason.REMOVED)

    def _by_permission(self, process: Process, report: Reported, holder: Holder) -> Process:
        """Let a connected agent fail whose token no longer allows its service. The servers drop its further reports."""
        acl = self._state.acl
        token = acl.tokens.get(holder.account) if holder.kind is Kind.TOKEN and acl.mode and acl.mode.enabled else None
        has_other_token = process.last_seen.called_at < self._called_at.get(report.reporter, 0)
        if token is None or process.id or not process.is_listed or has_other_token:
            return process
        if token.is_expired(self._now) or self._may_sign(holder.account, report.service):
            return process
        return replace(process, report=replace(report, obstacle=Reason.NO_GRANT, seen_at=self._now))

    def _with_listing(self, report: Reported, caller: Holder) -> tuple[Reported, ContactRecord | None]:
        """Return a report as it counts, and the list of services of its process.

        A run with -once has the name of the agent whose state it uses. Its last report does not end that agent.
        """
        listing = self.seen.lists.get((caller.at_any_address, report.reporter))
        if listing is None or listing.listed_at >= report.at or listing.run == report.run:
            return report, listing
        if report.is_last and report.service in listing.services and self._is_connected(caller, report.reporter):
            return _as_written(report), listing
        return report, None  # as after a downgrade of the agent

    def _is_connected(self, caller: Holder, reporter: str) -> bool:
        contacts = self.seen.named.get((caller.at_any_address, reporter))
        return contacts is not None and contacts.presence is Presence.CONNECTED

    def _served_at(self, report: Reported, caller: Holder) -> float:
        """Return when a process has last called for a service. A crash may lose that call, and keep an earlier shutdown or list."""
        ordered_at = self._orders.get((report.service, caller.at_any_address, report.reporter), 0)
        lead = max(0, int(report.at) - report.seen_at)  # after a wrong clock, the records are ahead of the ledger
        if self._is_connected(caller, report.reporter):  # the lead would also outdate its next lists
            lead = 0
        return max(report.at, ordered_at + lead, self._failures.failed_at(report))

    def _last_seen(self, report: Reported, contacts: LastSeen | None) -> LastSeen:
        last = LastSeen(Presence.AWAY, report.seen_at, max(report.at, report.seen_at))
        if report.is_last and not (contacts and contacts.called_at > report.at):
            if note_of(report) != Note.SHUTS_DOWN:
                return last
            is_sure = self._coverage.has_had_time(last, self._now)  # it may have booted while no server answered
            return replace(last, presence=Presence.GONE if is_sure else Presence.UNKNOWN)
        last_seen = last.joined(contacts)
        is_recent = abs(self._now - report.seen_at) < LINGER and not isinstance(report, LostReport)
        if is_recent and last_seen.presence is not Presence.CONNECTED:
            self.is_fleeting = True
            return replace(last_seen, presence=Presence.CONNECTED)
        return self._coverage.checked(last_seen, self._now)

    def _process(
        self, holder: Holder, reporter: str, last: Reported | Receipt, last_seen: LastSeen, *, is_listed: bool = False
    ) -> Process:
        report = last if isinstance(last, Reported) else None
        if last_seen.presence is Presence.CONNECTED:
            return Process(report, last_seen, is_listed=is_listed)
        name = process_id(holder, reporter)
        if self._is_dismissed(name, last_seen):
            last_seen = replace(last_seen, presence=Presence.GONE)
        failure = self._failures.after(last, last_seen)
        return Process(report, last_seen, name, is_listed=is_listed, stored_failure=failure)

    def _is_dismissed(self, name: str, last_seen: LastSeen) -> bool:
        """A dismissal counts only until the process calls again, so a mistake does not hide a running host."""
        dismissal = self._state.dismissed.get(name) if self._state.dismissed else None
        return dismissal is not None and last_seen.called_at <= dismissal.at

    def _without_token(
        self, process: Process, report: Reported, calls: Sequence[LastSeen], *, is_dropped: bool
    ) -> Process:
        """Count an agent as connected while it calls without a valid token: a skip would cut it off.

        It fails once it has had the time to log in, or at once if a restore has dropped its host. Such calls prove no
        identity, so an operator can dismiss it once its last report is old.
        """
        lasting = [each for each in calls if each.presence is not Presence.AWAY]
        if not lasting or self._is_dismissed(process.id, process.last_seen):
            return process
        self.is_fleeting = True
        # After each failed order it tries another server, so none of its contacts may last.
        has_moved = any(each.last_at > process.last_seen.last_at for each in calls if each.presence is Presence.AWAY)
        is_failing = is_dropped or has_moved or any(abs(self._now - each.called_at) >= GRACE for each in lasting)
        return replace(
            process,
            report=replace(report, obstacle=Reason.NO_TOKEN, seen_at=self._now) if is_failing else report,
            last_seen=replace(process.last_seen, presence=Presence.CONNECTED),
        )

    def _without_grant(self, process: Process, report: Reported) -> Process:
        """Let a running service fail whose host has lost the grant: a change would break it.

        An older agent sends no list, so only an obstacle shows that it still has the service.
        """
        obstacle = report.obstacle_at(self._now)
        if not (process.is_listed or obstacle or process.stored_failure):
            return replace(process, retired=Reason.REMOVED, may_run=not process.is_away)
        if process.id and obstacle != Obstacle.NO_LEAF:
            return process
        return replace(process, report=replace(report, obstacle=Reason.NO_GRANT, seen_at=self._now))

    def _calls_as_another(self, holder: Holder, reporter: str) -> bool:
        owner = self._connected.get((holder.place, reporter), holder.owner)
        return owner != holder.owner and not holder.keeps_secrets

    def _is_replaced(self, report: Reported, reports: Sequence[Reported], failure: str) -> bool:
        """Return whether another process of the holder has taken over from one that is not connected.

        An agent needs a successor at its own place, because only that one renews the files of its programs.
        """
        if report.obstacle_at(self._now) and not report.is_last:
            return False
        if report.is_transient:
            return report is not reports[0]
        if failure:  # an order does not prove a repair
            reports = [other for other in reports if not isinstance(other, LostReport)]
        ended_at = max(report.at, report.seen_at)
        return any(
            other.since > ended_at and other.place == report.place for other in reports if not other.is_transient
        )

    def _caller(self, text: str) -> Holder:
        holder = read_holder(text)
        present_id = self._renamed.get(holder.host_id)
        return replace(holder, account=present_id) if present_id else holder


def _as_written(report: Reported) -> Reported:
    """Return the last report of one process as it counts for another one. It shows the files, but not what a program uses."""
    running = replace(report, is_last=False, confirmed=False)
    return running.released if isinstance(running, NotedReport) and running.note == Note.VERIFIED else running
