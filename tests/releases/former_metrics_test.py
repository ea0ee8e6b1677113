"""Dashboards for release 8dec811 work."""

from datetime import UTC, datetime

import pytest

from caserver.common.telemetry import metrics
from caserver.common.telemetry.metrics import Reading, Totals, prometheus
from caserver.server.api.metrics import Metrics

READINGS = (
    Reading(metrics.TOKEN_EXPIRY, 60),
    Reading(metrics.LEAVES_SIGNED, 7),
    Reading(metrics.FSYNC_TIME, Totals(2, 0.004, 0.00001, 0.001, 0.003)),
    *metrics.readings_of(metrics.PEER_CONTACT, {"leader_alive": 0.25, "n3": 0.5}),
    Reading(metrics.REFUSED_MESSAGES, 3, {"rule": "leader_alive"}),
)


def test_prometheus_has_former_names_units_and_labels_beside_the_new_ones():
    assert [line for line in prometheus(READINGS).splitlines() if line[0] != "#"] == [
        "caserver_provider_token_expiry_seconds 60",
        "caserver_leaves_signed_total 7",
        "caserver_raft_fsync_seconds_sum 0.004",
        "caserver_raft_fsync_seconds_count 2",
        'caserver_raft_peer_contact_seconds{peer="leader_alive"} 0.25',
        'caserver_raft_peer_contact_seconds{peer="n3"} 0.5',
        'caserver_raft_refused_total{rule="leader_alive"} 3',
        "caserver_provider_token_expiry 60",
        "caserver_leaves_signed 7",
        "caserver_raft_fsync_sum 4",
        "caserver_raft_fsync_count 2",
        'caserver_raft_peer_contact{peer="leader_alive"} 250',
        'caserver_raft_peer_contact{peer="n3"} 500',
        'caserver_raft_refused{rule="sticky"} 3',
    ]


def test_json_has_former_names_and_counts_nothing_twice():
    found = Metrics.of(READINGS, now=datetime.now(UTC), seconds=1)
    former, new = found.samples

    assert [each.name for each in found.counters] == ["caserver.leaves.signed", "caserver.raft.refused"]
    assert [each.value for each in found.gauges if each.name == "caserver.raft.peer.contact"] == [250, 500]
    assert (former.name, former.count, former.min, former.mean, former.max) == ("caserver.raft.fsync", 2, 1, 2, 3)
    assert former.stddev == pytest.approx(1000 * new.stddev)
