"""Leaders that are killed during rotations in Vault."""

from __future__ import annotations

from pathlib import Path

from tests.testkit.processes.cluster import Cluster
from tests.testkit.programs.openbao import Server
from tests.testkit.seeds import seeded
from tests.testkit.trials.vault_kills import kill_leaders


def test_killed_leaders_lose_no_leaf_and_leave_nothing_in_vault(tmp_path: Path, openbao: Server) -> None:
    with Cluster(tmp_path).start_ready() as cluster:
        kill_leaders(cluster, openbao, kills=3, seed=seeded(1))
