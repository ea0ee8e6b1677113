"""Metrics of this server: collected from its parts, and the JSON answer in Consul's shape.

Counters and samples are totals since the server started.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from datetime import datetime
from heapq import nsmallest

from msgspec import Struct

from caserver.common.environment import Clock
from caserver.common.telemetry import metrics
from caserver.common.telemetry.metrics import Kind, Reading, Totals, prometheus, readings_of
from caserver.errors import Unavailable
from caserver.health.codes import alert_of
from caserver.server.api.documents.ca import Count, Document, go_float
from caserver.server.api.documents.servers import Readiness
from caserver.server.authority.access.limits import SIZE_MAX
from caserver.server.authority.cluster_servers import are_healthy, failure_tolerance, servers
from caserver.server.authority.dispatch import Dispatcher
from caserver.server.holders.findings import Finding
from caserver.server.holders.reasons import FAILURES
from caserver.server.node.leaf_cache import LeafCache
from caserver.server.node.survey import Survey, Surveyor
from caserver.server.operations.ca import Expiry
from caserver.server.operations.health import FindingsCounted
from caserver.server.raft.status import RaftStatus
from caserver.server.replication.log import Log, Raft
from caserver.server.state.stored.model import CAState
from caserver.server.state.views.lineage import lineage

NAMED = 20  # holders in each series that names them


class Gauge(Document, frozen=True):
    """Current value."""

    name: str
    value: float
    labels: dict[str, str]


class Sample(Document, frozen=True):
    """Values counted or measured since the start."""

    name: str
    count: Count
    rate: float
    sum: float
    min: float
    max: float
    mean: float
    stddev: float
    labels: dict[str, str]

    @classmethod
    def of(cls, reading: Reading, seconds: float) -> Sample:
        """Build the document; ``seconds`` is the time since the start."""
        value = reading.value
        if not isinstance(value, Totals):  # a counter: as many samples of one
            once = 1.0 if value else 0.0
            value = Totals(int(value), value, value, once, once)
        return cls(
            name=reading.metric.name,
            count=value.count,
            rate=go_float(value.total / seconds) if seconds > 0 else 0,
            sum=go_float(value.total),
            min=go_float(value.low),
            max=go_float(value.high),
            mean=go_float(value.mean),
            stddev=go_float(value.deviation),
            labels=dict(reading.labels),
        )


class Metrics(Document, frozen=True):
    """Metrics of one server."""

    timestamp: str
    gauges: tuple[Gauge, ...]
    points: tuple[str, ...]
    counters: tuple[Sample, ...]
    samples: tuple[Sample, ...]

    @classmethod
    def of(cls, readings: Sequence[Reading], *, now: datetime, seconds: float) -> Metrics:
        """Build the document, sorted by name; ``seconds`` is the time since the start."""
        # A counter has a former name only in Prometheus.
        former = metrics.former(each for each in readings if each.metric.kind is not Kind.COUNTER)
        readings = sorted((*readings, *former), key=lambda each: each.metric.name)

        def samples(kind: Kind) -> tuple[Sample, ...]:
            return tuple(Sample.of(each, seconds) for each in readings if each.metric.kind is kind)

        return cls(
            timestamp=now.strftime("%Y-%m-%d %H:%M:%S +0000 UTC"),
            gauges=tuple(
                Gauge(each.metric.name, go_float(each.value), dict(each.labels))
                for each in readings
                if each.metric.kind is Kind.GAUGE and not isinstance(each.value, Totals)
            ),
            points=(),
            counters=samples(Kind.COUNTER),
            samples=samples(Kind.SAMPLE),
        )


class Telemetry(Struct, frozen=True):
    """The parts of one server that have metrics."""

    log: Log
    raft: Raft
    clock: Clock
    dispatcher: Dispatcher
    requests: Mapping[tuple[str, str, int], int]  # (path, method, status) -> answers
    leaf_cache: LeafCache
    blocked: Callable[[], int]  # queries
    token_expires_at: Callable[[], float | None]  # of the CA provider's token, in epoch seconds
    ready: Callable[[], Readiness]
    tls_end: Callable[[], datetime | None]  # expiry of the HTTPS certificate
    expiring: Callable[[], Sequence[Expiry]]  # what a person must replace soon
    audited: Callable[[], int]  # sequence number of the last line in the audit trail
    backup_age: Callable[[], float | None]  # seconds
    surveyor: Surveyor
    findings: Callable[[], Awaitable[FindingsCounted]]

    async def prometheus(self) -> bytes:
        """Return all metrics in Prometheus' text format."""
        return prometheus(await self._readings(await self._raft_status())).encode()

    async def document(self) -> Metrics:
        """Return all metrics in Consul's shape."""
        status = await self._raft_status()
        readings = await self._readings(status)
        return Metrics.of(readings, now=self.clock.now(), seconds=status.running_for if status else 0.0)

    async def _raft_status(self) -> RaftStatus | None:
        try:
            return await self.raft.status()
        except Unavailable:  # the disk hangs, and the other metrics must report that
            return None

    async def _readings(self, status: RaftStatus | None) -> list[Reading]:
        survey, findings = await asyncio.gather(self.surveyor.promptly(), self.findings())
        now = self.clock.now().timestamp()
        found = _of_state(self.log.state, now) + (_of_raft(status) if status else [])
        found += _of_holders(survey, now) if survey else []
        found += [
            Reading(metrics.FINDINGS, count, {"code": code, "severity": severity, "alert": alert_of(code)})
            for code, severity, count in findings.counts
        ]
        if status and status.leadership.is_leader:
            cluster = servers(status, now=now)
            found.append(Reading(metrics.AUTOPILOT_HEALTHY, int(are_healthy(cluster))))
            found.append(Reading(metrics.FAILURE_TOLERANCE, failure_tolerance(cluster)))
        expires = self.token_expires_at()
        if expires is not None:
            found.append(Reading(metrics.TOKEN_EXPIRY, float(int(expires - now))))
        found += [
            *readings_of(metrics.DEGRADED, {each.code: 1 for each in self.ready().degraded}),
            Reading(metrics.LEAVES_SIGNED, self.dispatcher.signed),
            *readings_of(metrics.CSR_REFUSED, self.dispatcher.refused),
            Reading(metrics.SURVEYS, self.surveyor.taken),
            Reading(metrics.AUDIT_LINES, self.audited()),
            Reading(metrics.CACHE_ENTRIES, self.leaf_cache.size),
            Reading(metrics.HTTP_BLOCKED, self.blocked()),
        ]
        ends = {each.subject: each.act_at - now for each in self.expiring()}
        found += readings_of(metrics.EXPIRING, ends)
        if (age := self.backup_age()) is not None:
            found.append(Reading(metrics.BACKUP_AGE, age))
        if (end := self.tls_end()) is not None:
            found.append(Reading(metrics.TLS_EXPIRY, end.timestamp() - now))
        for (path, method, code), count in sorted(self.requests.items()):
            labels = {"path": path, "method": method, "status": str(code)}
            found.append(Reading(metrics.HTTP_REQUESTS, count, labels))
        return found


def _of_state(state: CAState, now: float) -> list[Reading]:
    found = [
        Reading(metrics.LEDGER_LEAVES, state.ledger.leaf_count),
        Reading(metrics.ACL_FULLNESS, state.acl.lookup.size / SIZE_MAX),
    ]
    root = state.active_root
    if root is not None:
        signer_ends = lineage(root).issues_until
        found += [
            Reading(metrics.ROOT_EXPIRY, float(int(root.not_after - now))),
            Reading(metrics.SIGNING_EXPIRY, float(int(signer_ends - now))),
        ]
    return found


def _of_holders(survey: Survey, now: float) -> list[Reading]:
    reasons = Counter(each.reason for each in survey.failing)
    # Two hosts may have one name, and Prometheus refuses a series that stands twice.
    failing = dict.fromkeys(map(_labels, survey.failing[:NAMED]), 1)
    soonest = nsmallest(1, survey.at_risk, key=survey.risks.__getitem__)  # it decides how urgent the alert is
    named = [*dict.fromkeys([*soonest, *survey.at_risk[:NAMED]])][:NAMED]
    ends = sorted(((survey.risks[each].at, _labels(each)) for each in named), reverse=True)
    breaking = {labels: max(0, int(at - now)) for at, labels in ends}
    return [
        *readings_of(metrics.HOLDERS_FAILING, {str(each): reasons[each] for each in FAILURES}),
        Reading(metrics.HOLDERS_AT_RISK, len(survey.at_risk)),
        *(
            Reading(metric, value, dict(zip(metric.labels, labels, strict=True)))
            for metric, values in ((metrics.HOLDER_FAILS, failing), (metrics.HOLDER_BREAKS, breaking))
            for labels, value in values.items()
        ),
    ]


def _labels(finding: Finding) -> tuple[str, ...]:
    return finding.service, finding.holder, str(finding.reason)


def _of_raft(status: RaftStatus) -> list[Reading]:
    leadership = status.leadership
    found = [
        Reading(metrics.IS_LEADER, int(leadership.is_leader)),
        Reading(metrics.TERM, leadership.term),
        Reading(metrics.VOTER, int(leadership.is_voter)),
        Reading(metrics.LAST_INDEX, status.last_index),
        Reading(metrics.COMMIT_INDEX, status.commit_index),
        Reading(metrics.APPLIED_INDEX, status.applied_index),
        Reading(metrics.QUEUE, status.queue),
        Reading(metrics.LEADER_CONTACT, leadership.last_contact),
        Reading(metrics.CAMPAIGNS, status.campaigns),
        Reading(metrics.WINS, status.wins),
        Reading(metrics.LEADER_CHANGES, status.leader_changes),
        Reading(metrics.COMMIT_TIME, status.commit),
        Reading(metrics.APPLY_TIME, status.apply),
        Reading(metrics.FSYNC_TIME, status.fsync),
        *readings_of(metrics.REFUSED_MESSAGES, status.refused),
        *readings_of(metrics.LINK_EVENTS, status.links),
    ]
    for name, peer in sorted(each for each in status.peers.items() if each[1].listed):
        labels = {"peer": name}
        found.append(Reading(metrics.PEER_CONNECTED, int(peer.connected), labels))
        if peer.last_contact is not None:
            found.append(Reading(metrics.PEER_CONTACT, peer.last_contact, labels))
        if leadership.is_leader:
            found.append(Reading(metrics.PEER_LAG, max(0, status.last_index - peer.last_index), labels))
    return found
