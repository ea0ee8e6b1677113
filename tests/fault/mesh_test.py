"""A short run of ``scripts/mesh``: Envoy, nginx and Python connect through a rotation while the workload agents are killed."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

from tests.testkit.processes.cluster import Cluster
from tests.testkit.programs.examples import hurried
from tests.testkit.seeds import seeded
from tests.testkit.traffic.service_mesh import rotate, service_mesh

HANDSHAKES = 50  # of each client


@pytest.mark.skipif(os.geteuid() != 0 or shutil.which("nginx") is None, reason="needs nginx and root")
def test_no_handshake_fails_while_the_root_rotates_and_the_agents_are_killed(tmp_path: Path) -> None:
    with Cluster(tmp_path, ["n1"], dev=True).start_ready() as cluster:
        (server,) = cluster
        with hurried(server) as address, service_mesh(server, [address]) as mesh:
            rotate(mesh, rotations=1, handshakes=HANDSHAKES, seed=seeded(1))
