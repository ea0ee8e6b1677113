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
    meaning: str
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


ROOT_EXPIRY = _gauge("consul.mesh.active-root-ca.expiry", "seconds until the active root expires")
SIGNING_EXPIRY = _gauge("consul.mesh.active-signing-ca.expiry", "seconds until the intermediate certificate expires")
TOKEN_EXPIRY = _gauge(
    "caserver.provider.token_expiry_seconds", "seconds until the token of the CA provider expires, on the leader"
)
DEGRADED = _gauge("caserver.degraded", "1 for each code that /v1/status/ready of this server lists", "code")
EXPIRING = _gauge(
    "caserver.expiring_seconds", "seconds until a person must have replaced this, from 90 days before on", "subject"
)
TLS_EXPIRY = _gauge("consul.agent.tls.cert.expiry", "seconds until the HTTPS certificate of this server expires")
LEDGER_LEAVES = _gauge("caserver.ledger.leaves", "leaves in the ledger")
ACL_FULLNESS = _gauge("caserver.acl.fullness", "size of hosts and tokens as a share of their limit")
LEAVES_SIGNED = _counter("caserver.leaves.signed", "leaves signed by this server as leader")
CSR_REFUSED = _counter("caserver.csr.refused", "signing requests refused by this server as leader", "reason")
AUDIT_LINES = _gauge("caserver.audit.sequence", "sequence number of the last line in the audit trail of this server")
BACKUP_AGE = _gauge("caserver.backup.age_seconds", "seconds since the last good automatic backup of this server")
CACHE_ENTRIES = _gauge("consul.cache.entries_count", "leaves in the cache of this server")

_HOLDER = "service", "holder", "reason"
HOLDERS_FAILING = _gauge("caserver.holders.failing", "holders that report this failure", "reason")
HOLDERS_AT_RISK = _gauge("caserver.holders.at_risk", "holders that break unless they take the present roots")
HOLDER_FAILS = _gauge("caserver.holder.fails", "1 for each of the first holders that report a failure", *_HOLDER)
HOLDER_BREAKS = _gauge(
    "caserver.holder.breaks_in_seconds", "seconds until each of the first holders at risk breaks", *_HOLDER
)
SURVEYS = _counter("caserver.holders.surveys", "times that this server has judged all holders for its signals")

HTTP_REQUESTS = _counter("caserver.http.requests", "answered requests", "path", "method", "status")
HTTP_BLOCKED = _gauge("caserver.http.blocked_queries", "blocking queries that wait on this server")

AUTOPILOT_HEALTHY = _gauge("consul.autopilot.healthy", "1 if all servers are healthy, on the leader")
FAILURE_TOLERANCE = _gauge(
    "consul.autopilot.failure_tolerance", "servers that may fail before the quorum is lost, on the leader"
)
IS_LEADER = _gauge("consul.server.isLeader", "1 on the leader, 0 elsewhere")
TERM = _gauge("caserver.raft.term", "Raft term")
VOTER = _gauge("caserver.raft.voter", "1 if this server is a voter")
LAST_INDEX = _gauge("consul.raft.last_index", "last entry in the log of this server")
COMMIT_INDEX = _gauge("consul.raft.commit_index", "last committed entry")
APPLIED_INDEX = _gauge("consul.raft.applied_index", "last applied entry")
QUEUE = _gauge("caserver.raft.queue", "pending proposals and consistent reads on this server")
LEADER_CONTACT = _gauge(
    "caserver.raft.leader_contact_seconds", "seconds since the last message of the leader; 0 on the leader"
)
CAMPAIGNS = _counter("consul.raft.state.candidate", "elections in which this server was a candidate")
WINS = _counter("consul.raft.state.leader", "elections that this server won")
LEADER_CHANGES = _counter("caserver.raft.leader_changes", "changes of the leader")
COMMIT_TIME = _sample("consul.raft.commitTime", "time from proposal to commit, on the leader")
APPLY_TIME = _sample("consul.raft.fsm.apply", "time to apply a command")
FSYNC_TIME = _sample("caserver.raft.fsync_seconds", "seconds to flush the journal to disk")
PEER_CONNECTED = _gauge("caserver.raft.peer.connected", "1 if the connection to the peer is up", "peer")
PEER_CONTACT = _gauge("caserver.raft.peer.contact_seconds", "seconds since the last message of the peer", "peer")
PEER_LAG = _gauge("caserver.raft.peer.lag", "log entries that the peer is behind, on the leader", "peer")
REFUSED_MESSAGES = _counter("caserver.raft.refused", "invalid messages of peers", "rule")
LINK_EVENTS = _counter("caserver.raft.links", "refused and failed connections between servers", "event")

WORKLOAD_EXPIRY = _gauge("caserver.workload.expiry_seconds", "seconds until the leaf expires; 0 without one", "service")
WORKLOAD_LIFETIME = _gauge("caserver.workload.lifetime_seconds", "seconds that the leaf lives; 0 without it", "service")
WORKLOAD_PROBLEM = _gauge("caserver.workload.problem", "1 if the identity is unusable or cannot be renewed", "service")
WORKLOAD_COMMANDS = _gauge("caserver.workload.commands", "commands that have not succeeded since the files changed")

SIGNER_WAITING = _gauge("caserver.signer.waiting", "open requests of pods")
SIGNER_WAITED = _gauge("caserver.signer.waited_seconds", "seconds since the oldest open request; 0 without one")
SIGNER_ANSWERS = _counter("caserver.signer.answers", "requests that this signer has issued or denied", "result")
SIGNER_PROBLEM = _gauge("caserver.signer.problem", "1 if a part fails: watch, roots, leaves or holders", "part")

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
