"""All metrics, running totals of durations, and Prometheus' text format.

Metrics that Consul has use Consul's names; the others begin with ``caserver.``. Modules count in plain numbers, which
become readings only when a client asks for metrics.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from enum import StrEnum

from msgspec import Struct, field
from msgspec.structs import replace


class Kind(StrEnum):
    """Type of a metric."""

    GAUGE = "gauge"  # current value
    COUNTER = "counter"  # number of events since the start
    SAMPLE = "summary"  # durations: milliseconds under Consul's names, seconds under our own


class Metric(Struct, frozen=True):
    """Name, type and meaning of a metric."""

    name: str
    kind: Kind
    meaning: str  # whole sentences in plain text, for the HELP line and the manual
    labels: tuple[str, ...] = ()
    suffix: str = "_total"  # of our own counters in Prometheus

    @property
    def prometheus_name(self) -> str:
        """The name as Prometheus takes it; our own counters end in ``_total`` there, Consul's keep their names."""
        name = self.name.replace(".", "_").replace("-", "_")
        return name + self.suffix if self.kind is Kind.COUNTER and self.name.startswith("caserver.") else name


def _gauge(name: str, meaning: str, *labels: str) -> Metric:
    return Metric(name, Kind.GAUGE, meaning, labels)


def _counter(name: str, meaning: str, *labels: str) -> Metric:
    return Metric(name, Kind.COUNTER, meaning, labels)


def _sample(name: str, meaning: str, *labels: str) -> Metric:
    return Metric(name, Kind.SAMPLE, meaning, labels)


ROOT_EXPIRY = _gauge(
    "consul.mesh.active-root-ca.expiry", "The number of seconds until the active root CA certificate expires."
)
SIGNING_EXPIRY = _gauge(
    "consul.mesh.active-signing-ca.expiry",
    "The number of seconds until the certificate that signs leaves expires. That is the intermediate, or the root if "
    "there is no intermediate.",
)
TOKEN_EXPIRY = _gauge(
    "caserver.provider.token_expiry_seconds",
    "The number of seconds until the Vault token expires. Only the leader reports it.",
)
DEGRADED = _gauge(
    "caserver.degraded",
    "The value is 1 for each problem that this server reports at /v1/status/ready. The label has the health code.",
    "code",
)
FINDINGS = _gauge(
    "caserver.findings",
    "The number of findings of the whole cluster, as `status` and `doctor` show them. The severity is warning, pending or "
    "failure, and the last label names the alert for the code.",
    "code",
    "severity",
    "alert",
)
EXPIRING = _gauge(
    "caserver.expiring_seconds",
    "The number of seconds that an operator has left to replace the certificate or token in the label. It appears 90 "
    "days before that deadline.",
    "subject",
)
TLS_EXPIRY = _gauge(
    "consul.agent.tls.cert.expiry", "The number of seconds until the HTTPS certificate of this server expires."
)
LEDGER_LEAVES = _gauge(
    "caserver.ledger.leaves",
    "The number of issued leaves that the cluster has on record. It removes a leaf from the record after the leaf has "
    "expired.",
)
ACL_FULLNESS = _gauge(
    "caserver.acl.fullness", "How full the storage for hosts and tokens is, from 0 (empty) to 1 (at the limit)."
)
LEAVES_SIGNED = _counter(
    "caserver.leaves.signed", "The number of leaves that this server has signed while it was the leader."
)
CSR_REFUSED = _counter(
    "caserver.csr.refused",
    "The number of certificate requests that this server has refused while it was the leader.",
    "reason",
)
AUDIT_LINES = _gauge(
    "caserver.audit.sequence", "The sequence number of the last line in the audit trail of this server."
)
BACKUP_AGE = _gauge(
    "caserver.backup.age_seconds",
    "The number of seconds since the last successful automatic backup of this server. It is absent if the server "
    "knows of no backup.",
)
CACHE_ENTRIES = _gauge("consul.cache.entries_count", "The number of leaves in the cache of this server.")

_HOLDER = "service", "holder", "reason"
HOLDERS_FAILING = _gauge(
    "caserver.holders.failing",
    "The number of holders that report a failure, such as a failed reload of their program.",
    "reason",
)
HOLDERS_AT_RISK = _gauge(
    "caserver.holders.at_risk",
    "The number of holders that lack the current roots, and whose connections will fail unless they get these roots.",
)
HOLDER_FAILS = _gauge(
    "caserver.holder.fails",
    "The value is 1 for a holder that reports a failure. At most 20 holders are listed.",
    *_HOLDER,
)
HOLDER_BREAKS = _gauge(
    "caserver.holder.breaks_in_seconds",
    "The number of seconds until the connections of a holder with outdated roots fail. At most 20 holders are listed, "
    "including the most urgent holder.",
    *_HOLDER,
)
SURVEYS = _counter(
    "caserver.holders.surveys",
    "How often this server has evaluated the reports of all holders.",
)

HTTP_REQUESTS = _counter(
    "caserver.http.requests", "The number of HTTP requests that this server has answered.", "path", "method", "status"
)
HTTP_BLOCKED = _gauge(
    "caserver.http.blocked_queries", "The number of blocking queries that are waiting on this server."
)

AUTOPILOT_HEALTHY = _gauge(
    "consul.autopilot.healthy", "The value is 1 if all servers are healthy. Only the leader reports it."
)
FAILURE_TOLERANCE = _gauge(
    "consul.autopilot.failure_tolerance",
    "How many more servers may fail before the cluster loses its majority. Only the leader reports it.",
)
IS_LEADER = _gauge("consul.server.isLeader", "The value is 1 on the leader, and 0 on the other servers.")
TERM = _gauge("caserver.raft.term", "The current Raft term. This number rises with each election.")
VOTER = _gauge("caserver.raft.voter", "The value is 1 if this server may vote in the election of a leader.")
LAST_INDEX = _gauge(
    "consul.raft.last_index", "The number of the last entry in this server's copy of the replicated log."
)
COMMIT_INDEX = _gauge(
    "consul.raft.commit_index",
    "The number of the last log entry that is committed, which means that a majority of the servers has stored it.",
)
APPLIED_INDEX = _gauge(
    "consul.raft.applied_index", "The number of the last log entry that this server has applied to its data."
)
QUEUE = _gauge(
    "caserver.raft.queue", "The number of writes and consistent reads that are waiting for replication on this server."
)
LEADER_CONTACT = _gauge(
    "caserver.raft.leader_contact_seconds",
    "The number of seconds since this server last heard from the leader. It is 0 on the leader.",
)
CAMPAIGNS = _counter("consul.raft.state.candidate", "The number of elections in which this server was a candidate.")
WINS = _counter("consul.raft.state.leader", "The number of elections that this server has won.")
LEADER_CHANGES = _counter("caserver.raft.leader_changes", "How often this server has seen a new leader.")
COMMIT_TIME = _sample(
    "consul.raft.commitTime",
    "The milliseconds until a majority of the servers has stored a write, as measured on the leader.",
)
APPLY_TIME = _sample(
    "consul.raft.fsm.apply", "The milliseconds that this server needs to apply one log entry to its data."
)
FSYNC_TIME = _sample(
    "caserver.raft.fsync_seconds", "The seconds that this server needs to flush new log entries to its disk."
)
PEER_CONNECTED = _gauge(
    "caserver.raft.peer.connected",
    "The value is 1 if this server and the server in the label are connected in both directions.",
    "peer",
)
PEER_CONTACT = _gauge(
    "caserver.raft.peer.contact_seconds",
    "The number of seconds since this server last heard from the server in the label.",
    "peer",
)
PEER_LAG = _gauge(
    "caserver.raft.peer.lag",
    "The number of log entries that the server in the label does not have yet. Only the leader reports it.",
    "peer",
)
REFUSED_MESSAGES = _counter(
    "caserver.raft.refused",
    "The number of messages from other servers that this server has refused. The label names the rule that the "
    "message broke.",
    "rule",
)
LINK_EVENTS = _counter(
    "caserver.raft.links", "The number of connections between servers that were refused or have failed.", "event"
)

WORKLOAD_EXPIRY = _gauge(
    "caserver.workload.expiry_seconds",
    "The number of seconds until the leaf of the service expires. It is 0 if the service has no leaf.",
    "service",
)
WORKLOAD_LIFETIME = _gauge(
    "caserver.workload.lifetime_seconds",
    "The whole lifetime in seconds of the service's leaf. It is 0 if the service has no leaf.",
    "service",
)
WORKLOAD_PROBLEM = _gauge(
    "caserver.workload.problem",
    "The value is 1 if the leaf of the service is unusable, if the last attempt to fetch or write something for the "
    "service failed, or if the workload agent reports a failure or a closed port to the servers. The log of the "
    "workload agent has the cause.",
    "service",
)
WORKLOAD_COMMANDS = _gauge(
    "caserver.workload.commands",
    "The number of exec and exec_roots commands that have not succeeded since the files changed. A command "
    "with a spread counts only from its turn on.",
)

SIGNER_WAITING = _gauge(
    "caserver.signer.waiting", "The number of certificate requests from pods that have no answer yet."
)
SIGNER_WAITED = _gauge(
    "caserver.signer.waited_seconds",
    "The number of seconds that the oldest unanswered request has waited. It is 0 if no request is waiting.",
)
SIGNER_ANSWERS = _counter(
    "caserver.signer.answers",
    "The number of requests that this signer has answered. The result is issued or denied.",
    "result",
)
SIGNER_PROBLEM = _gauge(
    "caserver.signer.problem",
    "The value is 1 if one task of the signer fails. The label names the task: watch (reading the requests), roots "
    "(publishing the roots), leaves (getting leaves from the servers), holders (reporting deleted pods), or secrets "
    "(keeping the Secrets).",
    "part",
)
SECRET_EXPIRY = _gauge(
    "caserver.signer.secret_expiry_seconds",
    "The number of seconds until the leaf in a Secret expires. It is 0 without a leaf. Only the signer that keeps the "
    "Secrets has this metric.",
    "secret",
)
SECRET_PROBLEM = _gauge(
    "caserver.signer.secret_problem",
    "The value is 1 if a Secret gets no new leaf, if the signer cannot write it, or if the check of a pod fails.",
    "secret",
)

METRICS: tuple[Metric, ...] = tuple(each for each in globals().values() if isinstance(each, Metric))

# Metrics that also have their former name, without _seconds or _total -> factor that gives the former unit.
FORMER = {
    **dict.fromkeys((LEADER_CONTACT, PEER_CONTACT, FSYNC_TIME), 1000),
    **dict.fromkeys((LEAVES_SIGNED, CSR_REFUSED, HTTP_REQUESTS, LEADER_CHANGES, REFUSED_MESSAGES, LINK_EVENTS), 1),
    TOKEN_EXPIRY: 1,
}
# Label and value -> the value under the former name.
_FORMER_LABELS = {
    ("rule", "stale_reply"): "stale_answer",
    ("rule", "impossible_reply"): "impossible_answer",
    ("rule", "repeated_vote"): "vote_again",
    ("rule", "leader_alive"): "sticky",
    ("rule", "no_vote"): "vote_without_standing",
    ("event", "peer_slow"): "peer_too_slow",
    ("event", "connection_evicted"): "stranger_evicted",
    ("event", "connection_refused"): "stranger_refused",
    ("event", "message_refused"): "peer_message_refused",
}


class Totals(Struct, frozen=True):
    """Sums of the measurements since the start."""

    count: int = 0
    total: float = 0.0
    squares: float = 0.0
    low: float = 0.0
    high: float = 0.0

    def __mul__(self, factor: float) -> Totals:
        return Totals(self.count, self.total * factor, self.squares * factor**2, self.low * factor, self.high * factor)

    @property
    def mean(self) -> float:
        """Mean value; 0 without measurements."""
        return self.total / self.count if self.count else 0.0

    @property
    def deviation(self) -> float:
        """Standard deviation; 0 for fewer than two measurements."""
        if self.count <= 1:
            return 0.0
        return float(max(0.0, (self.squares - self.total * self.mean) / (self.count - 1)) ** 0.5)


class Summary:
    """Adds up measurements. Use it in one thread only."""

    __slots__ = ("_count", "_high", "_low", "_squares", "_total")

    def __init__(self) -> None:
        self._count = 0
        self._total = self._squares = 0.0
        self._low, self._high = float("inf"), 0.0

    def add(self, value: float) -> None:
        """Add a measurement, which must not be negative."""
        self._count += 1
        self._total += value
        self._squares += value * value
        self._low = min(self._low, value)
        self._high = max(self._high, value)

    def read(self) -> Totals:
        """Return the sums so far."""
        low = self._low if self._count else 0.0
        return Totals(self._count, self._total, self._squares, low, self._high)


class Reading(Struct, frozen=True):
    """The current value of a metric: a number, or ``Totals`` of durations."""

    metric: Metric
    value: float | Totals
    labels: Mapping[str, str] = field(default_factory=dict)


def readings_of(metric: Metric, counts: Mapping[str, float]) -> list[Reading]:
    """Return one reading for each key of ``counts``, which is the value of the metric's only label."""
    (label,) = metric.labels
    return [Reading(metric, value, {label: key}) for key, value in sorted(counts.items())]


def former(readings: Iterable[Reading]) -> Iterator[Reading]:
    """Yield the readings that have a former name, with that name, its unit and its labels."""
    for each in readings:
        if factor := FORMER.get(each.metric):
            meaning = f"former name of {each.metric.prometheus_name}" + (", in milliseconds" if factor > 1 else "")
            metric = replace(each.metric, name=each.metric.name.removesuffix("_seconds"), meaning=meaning, suffix="")
            labels = {key: _FORMER_LABELS.get((key, value), value) for key, value in each.labels.items()}
            yield Reading(metric, each.value * factor, labels)


def prometheus(readings: Iterable[Reading]) -> str:
    """Return the readings in Prometheus' text format 0.0.4."""
    lines: list[str] = []
    described: set[str] = set()
    readings = sorted(readings, key=lambda each: METRICS.index(each.metric))
    for reading in (*readings, *former(readings)):
        metric, name = reading.metric, reading.metric.prometheus_name
        if name not in described:
            described.add(name)
            lines += [f"# HELP {name} {metric.meaning}", f"# TYPE {name} {metric.kind.value}"]
        if isinstance(reading.value, Totals):
            lines.append(f"{name}_sum{_labels(reading)} {reading.value.total:.9g}")
            lines.append(f"{name}_count{_labels(reading)} {reading.value.count}")
        else:
            lines.append(f"{name}{_labels(reading)} {_number(reading.value)}")
    return "\n".join(lines) + "\n"


def _number(value: float) -> str:
    return str(int(value)) if float(value).is_integer() else f"{value:.9g}"


def _labels(reading: Reading) -> str:
    if not reading.labels:
        return ""
    return "{" + ",".join(f'{name}="{_escaped(value)}"' for name, value in reading.labels.items()) + "}"


def _escaped(value: str) -> str:
    return value.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")
