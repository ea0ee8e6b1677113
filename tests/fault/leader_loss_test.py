"""Clusters that lose their leader or their majority by SIGKILL or SIGSTOP."""

from __future__ import annotations

from pathlib import Path

from tests.testkit.judges.invariants import Witness, check_invariants
from tests.testkit.processes.cluster import CONFIGURATION, Cluster
from tests.testkit.traffic.load import change_ttl, under_load


def test_clients_see_no_error_when_leaders_are_killed(tmp_path: Path) -> None:
    with Cluster(tmp_path).start_ready() as cluster, under_load(cluster) as load:
        for hours in (48, 49, 50):
            load.more()
            leader = cluster.leader()
            survivor = cluster.followers()[0]
            with load.without(leader):
                cluster.kill(leader)
                shown = change_ttl(survivor, hours)  # waits for the new leader
                assert shown["Config"]["LeafCertTTL"] == f"{hours}h"
                load.witness.saw_configuration(shown["ModifyIndex"])
                cluster.restart(leader)
        load.more()
        load.end()

        assert load.errors == []
        check_invariants(cluster, load.witness)


def test_a_paused_leader_is_replaced_and_serves_no_old_configuration(tmp_path: Path) -> None:
    with Cluster(tmp_path).start_ready() as cluster, under_load(cluster) as load:
        load.more()
        paused = cluster.leader()
        survivor = cluster.followers()[0]
        with load.without(paused):
            cluster.pause(paused)
            shown = change_ttl(survivor, 48)
            load.witness.saw_configuration(shown["ModifyIndex"])
            successor = cluster.leader()
            cluster.resume(paused)
            first = paused.get(CONFIGURATION).json()
            seen = paused.get(f"{CONFIGURATION}?consistent").json()

            assert successor is not paused
            assert first == seen == shown
        load.more()
        load.end()

        assert load.errors == []
        check_invariants(cluster, load.witness)


def test_a_server_without_a_majority_serves_old_data_and_accepts_no_change(tmp_path: Path) -> None:
    brief = {"performance": {"raft_multiplier": 2, "rpc_hold_timeout": "5s"}}  # no leader will come
    with Cluster(tmp_path, settings=brief).start_ready() as cluster:
        witness = Witness()
        survivor = cluster.followers()[0]
        before = survivor.get(CONFIGURATION).json()
        witness.saw_configuration(before["ModifyIndex"])
        leaf = witness.leaf(survivor, "cached")
        killed = [node for node in cluster if node is not survivor]
        for node in killed:
            cluster.kill(node)

        refused = survivor.configure(LeafCertTTL="48h")
        assert refused.status in {500, 503}, refused.text
        assert survivor.get("/v1/connect/ca/roots?stale").status == 200
        assert survivor.get("/v1/agent/connect/ca/roots").status == 200
        assert survivor.get("/v1/agent/connect/ca/leaf/cached").json() == leaf

        for node in killed:
            cluster.restart(node)
        cluster.wait_ready()
        assert survivor.get(CONFIGURATION).json() == before
        check_invariants(cluster, witness)


def test_a_cluster_keeps_its_data_when_all_servers_are_killed_at_once(tmp_path: Path) -> None:
    with Cluster(tmp_path).start_ready() as cluster:
        witness = Witness()
        for node in cluster:
            witness.roots(node)
            witness.leaf(node, f"early-{node.name}")
        shown = change_ttl(cluster.nodes[0], 48)
        for node in cluster:
            cluster.kill(node)

        cluster.start()
        cluster.wait_ready()

        assert cluster.nodes[1].get(CONFIGURATION).json() == shown
        for node in cluster:
            witness.leaf(node, f"late-{node.name}")
        check_invariants(cluster, witness)
