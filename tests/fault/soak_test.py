"""A short run of ``scripts/soak``: services notice neither a rotation nor the loss of the leader during it."""

from __future__ import annotations

from pathlib import Path

from tests.testkit.processes.cluster import Cluster
from tests.testkit.programs.openbao import Server
from tests.testkit.seeds import seeded
from tests.testkit.trials.soak import soak

SERVICES = 30
ROTATIONS = 2
HANDSHAKES = 30  # per second; the machine is busy with other tests


def test_no_service_notices_a_rotation_during_which_the_leader_is_killed(tmp_path: Path, openbao: Server) -> None:
    with Cluster(tmp_path).start_ready() as cluster:
        soak(cluster, openbao, services=SERVICES, seed=seeded(1), rotations=ROTATIONS, handshakes=HANDSHAKES)
