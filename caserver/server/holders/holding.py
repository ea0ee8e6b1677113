"""One holder of one service with its processes, as a census finds them."""

from __future__ import annotations

from hashlib import sha256

from msgspec import Struct

from caserver.server.holders.identity import Holder, ledger_name
from caserver.server.holders.pods import PodReceipt
from caserver.server.holders.presence import LastSeen, Presence
from caserver.server.holders.reasons import FAILURES, Reason
from caserver.server.holders.receipt import Receipt
from caserver.server.holders.reported import Reported

_ID_LENGTH = 16  # hex digits


def process_id(holder: Holder, reporter: str) -> str:
    """Return the name of a process in skips and dismissals. It is stored, so never change it."""
    return sha256(ledger_name(holder.text, reporter).encode()).hexdigest()[:_ID_LENGTH]


class Process(Struct, frozen=True, gc=False):
    """An agent or a program of a holder. All clients of a holder that cannot report count as one for each service."""

    report: Reported | None
    last_seen: LastSeen
    id: str = ""  # its ``process_id``; empty while it is connected with a valid token, so that nothing can skip it
    retired: Reason | None = None  # why it no longer serves the service: REMOVED or REPLACED
    may_run: bool = False  # it is retired, but may yet show the contrary
    is_listed: bool = False  # it has sent its list of services, as agents do from release 0.5.0 on
    stored_failure: str = ""  # in a later report, which this server lacks
    # It is away, and an agent with its name is connected as another holder. That proves nothing, because containers on
    # different machines can have equal names. So only the advice differs.
    has_other_token: bool = False

    @property
    def is_away(self) -> bool:
        """Whether it is known to be out of contact."""
        return self.last_seen.presence is Presence.AWAY

    @property
    def has_ended(self) -> bool:
        """Whether it has sent its last report, as a run with -once does, and has not called since."""
        report = self.report
        return report is not None and report.is_last and self.last_seen.called_at <= max(report.at, report.seen_at)

    @property
    def last_failure(self) -> str:
        """The failure in its last report, however old that is."""
        return self.report.obstacle if self.report and self.report.obstacle in FAILURES else self.stored_failure


class Holding(Struct, frozen=True, gc=False):
    """One holder of one service."""

    service: str
    holder: Holder  # a host has no address unless its key is shared
    name: str  # for operators
    leaf: Receipt  # the last one that it got
    reports: tuple[Reported, ...] = ()  # the latest first
    has_receipt: bool = True  # otherwise only the ledger knows of the leaf, and a report or receipt is due
    last_contact: int = 0  # epoch seconds
    host_id: str = ""
    processes: tuple[Process, ...] = ()  # without those that are gone, or whose programs have ended
    is_ephemeral: bool = False  # its machine belongs to an autoscaling group

    @property
    def may_be_skipped(self) -> bool:
        """Whether its programs may have stopped together with its processes. Pods outlast their signer."""
        return not (isinstance(self.leaf, PodReceipt) or self.holder.keeps_secrets)

    @property
    def pending_until(self) -> int:
        """The end of the grace of its failed orders; 0 if a process has another failure."""
        return min((report.pending_until for report in self.running if report.obstacle in FAILURES), default=0)

    @property
    def serving(self) -> list[Process]:
        """The processes that a change waits for."""
        return [process for process in self.processes if not process.retired]

    @property
    def running(self) -> list[Reported]:
        """The reports of those processes."""
        return [process.report for process in self.processes if process.report and not process.retired]
