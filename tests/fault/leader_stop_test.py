"""Leaders that stop in order, or transfer leadership by command, while clients work."""

from __future__ import annotations

from pathlib import Path

from tests.testkit.judges.invariants import check_invariants
from tests.testkit.processes.cluster import Cluster, run_cli
from tests.testkit.traffic.load import under_load

ROUNDS = 3


def test_clients_see_no_error_when_leaders_stop(tmp_path: Path) -> None:
    with Cluster(tmp_path).start_ready() as cluster, under_load(cluster, changes=True) as load:
        for _ in range(ROUNDS):
            load.more()
            leader = cluster.leader()
            with load.without(leader):
                assert cluster.stop(leader) == 0
                load.more()
                assert cluster.leader() is not leader
                assert "Traceback" not in leader.log
                cluster.restart(leader)
        load.end()

        assert load.errors == []
        assert load.changed > ROUNDS
        check_invariants(cluster, load.witness)


def test_leadership_is_transferred_by_command(tmp_path: Path) -> None:
    with Cluster(tmp_path).start_ready() as cluster, under_load(cluster, changes=True) as load:
        load.more(5)
        former = cluster.leader()
        asked, chosen = cluster.followers()

        named = asked.request("POST", f"/v1/operator/raft/transfer-leader?id={chosen.name}")
        first = cluster.leader()
        done = run_cli("operator", "raft", "transfer-leader", f"-http-addr={former.url}")
        second = cluster.leader()
        load.more(5)
        load.end()

        assert (named.status, named.json()) == (200, {"Success": True})
        assert first is chosen
        assert (done.returncode, done.stdout) == (0, "Success\n"), done.stderr
        assert second is not chosen
        assert load.errors == []
        health = [node.get("/v1/operator/autopilot/health").json() for node in cluster]
        assert [(each["Healthy"], each["FailureTolerance"]) for each in health] == [(True, 1)] * 3
        versions = {server["Version"] for each in health for server in each["Servers"]}
        assert versions == {run_cli("version").stdout.split()[1].removeprefix("v")}
        metrics = second.get("/v1/agent/metrics?format=prometheus").text
        assert "consul_server_isLeader 1" in metrics.splitlines()
        assert 'caserver_raft_peer_lag{peer="' in metrics
        assert "caserver_raft_fsync_seconds_count" in metrics
