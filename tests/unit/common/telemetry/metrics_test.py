import re
import statistics

import pytest

from caserver.common.telemetry import metrics
from caserver.common.telemetry.metrics import METRICS, Kind, Metric, Reading, Summary, Totals, prometheus, readings_of


def test_names_are_unique_and_have_a_known_prefix() -> None:
    names = [each.name for each in METRICS]

    assert len(set(names)) == len(names) == len({each.prometheus_name for each in METRICS})
    assert all(name.startswith(("consul.", "caserver.")) for name in names)
    assert metrics.ROOT_EXPIRY.prometheus_name == "consul_mesh_active_root_ca_expiry"


def lint(metric: Metric) -> list[str]:
    """Complain as `promtool check metrics` does, and about durations whose unit is not in the name."""
    name, labels = metric.prometheus_name, set(metric.labels)
    words = set(name.split("_"))
    rules = {
        "no help text": not metric.meaning,
        "not in snake_case": any(re.search(r"[^a-z0-9_]", each) for each in (name, *labels)),
        "a counter without _total, or _total without a counter": (metric.kind is Kind.COUNTER)
        != name.endswith("_total"),
        "a reserved suffix or label": name.endswith(("_bucket", "_count", "_sum")) or labels & {"le", "quantile"},
        "the type in the name": metric.kind.value in words,
        "an abbreviated unit": any(re.fullmatch("[munkgtp]?[sb]|sec|m|h|d", each) for each in words),
        "not a base unit": any(
            re.fullmatch(r"\w+seconds|minutes|hours|days|weeks|\w+bytes|\w*bits", each) for each in words
        ),
        "seconds in one of name and help text only": ("seconds" in words) != ("seconds" in metric.meaning.split()),
    }
    return [f"{name}: {rule}" for rule, broken in rules.items() if broken]


def test_our_own_names_follow_the_rules_of_prometheus() -> None:
    """The names of Consul's metrics break some of them and stay."""
    assert [each for metric in METRICS if metric.name.startswith("caserver.") for each in lint(metric)] == []
    assert lint(metrics.COMMIT_TIME) == ["consul_raft_commitTime: not in snake_case"]


def test_a_summary_adds_up() -> None:
    summary = Summary()
    for value in (3.0, 1.0, 2.0):
        summary.add(value)

    totals = summary.read()

    assert (totals.count, totals.total, totals.low, totals.high, totals.mean) == (3, 6.0, 1.0, 3.0, 2.0)
    assert totals.deviation == pytest.approx(statistics.stdev([3.0, 1.0, 2.0]))


def test_an_empty_summary_is_zero() -> None:
    assert Summary().read() == Totals()


def test_prometheus_text() -> None:
    readings = [
        Reading(metrics.FSYNC_TIME, Totals(2, 1.5, 1.25, 0.5, 1.0)),
        Reading(metrics.ROOT_EXPIRY, 86400.0),
        *readings_of(metrics.CSR_REFUSED, {"InvalidCSR": 2, 'odd"\n\\': 1}),
        Reading(metrics.LEADER_CONTACT, 12.5),
    ]

    lines = prometheus(readings).splitlines()

    assert lines[:3] == [
        "# HELP consul_mesh_active_root_ca_expiry The number of seconds until the active root CA certificate expires.",
        "# TYPE consul_mesh_active_root_ca_expiry gauge",
        "consul_mesh_active_root_ca_expiry 86400",
    ]
    assert 'caserver_csr_refused_total{reason="InvalidCSR"} 2' in lines
    assert 'caserver_csr_refused_total{reason="odd\\"\\n\\\\"} 1' in lines
    assert lines.count("# TYPE caserver_csr_refused_total counter") == 1
    assert {
        "caserver_raft_fsync_seconds_sum 1.5",
        "caserver_raft_fsync_seconds_count 2",
        "caserver_raft_leader_contact_seconds 12.5",
    } <= set(lines)


def test_every_kind_has_a_prometheus_type() -> None:
    assert {each.value for each in Kind} == {"gauge", "counter", "summary"}
