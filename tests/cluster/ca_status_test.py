"""``connect ca status -watch`` follows a rotation and the loss of the leader."""

from __future__ import annotations

import subprocess
from pathlib import Path

from tests.testkit.processes.cluster import Cluster, agent_command, dies_with_us


def test_watching_a_follower_survives_the_loss_of_the_leader(tmp_path: Path) -> None:
    with Cluster(tmp_path).start_ready() as cluster:
        leader, asked = cluster.leader(), cluster.followers()[0]
        asked.get("/v1/agent/connect/ca/leaf/web")
        cluster.wait_applied()  # the command reads with ?stale
        command = agent_command("connect", "ca", "status", "-watch", f"-http-addr={asked.url}")
        with subprocess.Popen(dies_with_us(command), stdout=subprocess.PIPE, text=True) as watching:
            assert watching.stdout is not None
            lines = (line.partition(" ")[2].rstrip() for line in watching.stdout)
            first = next(lines)
            leader.configure(PrivateKeyBits=384)
            rotating = next(lines)
            cluster.kill(leader)
            after = next(line for line in lines if line.startswith("leader ") and leader.name not in line)
            watching.terminate()

    assert first == f"leader {leader.name}; no rotation, services: 1"
    assert rotating.startswith(f"leader {leader.name}; ")
    assert "of 1 services have moved to root " in rotating
    assert "of 1 services have moved to root " in after
