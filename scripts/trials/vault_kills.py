"""Kill leaders during rotations in Vault, then look for leftovers there. Run it as scripts/vault-kills."""

from __future__ import annotations

import argparse
import sys
import tempfile
from pathlib import Path

from tests.testkit.processes.cluster import Cluster
from tests.testkit.programs.openbao import in_memory
from tests.testkit.trials.vault_kills import kill_leaders


def main() -> int:
    """Return 1 if anything was lost or left behind."""
    parser = argparse.ArgumentParser(prog="scripts/vault-kills", description=__doc__)
    parser.add_argument("--kills", type=int, default=100, help="default 100")
    parser.add_argument("--seed", type=int, default=1, help="of the delays before the kills")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="caserver-vault-kills-") as temporary:
        vault = Path(temporary) / "openbao"
        vault.mkdir()
        with in_memory(vault) as server, Cluster(Path(temporary) / "cluster").start_ready() as cluster:
            try:
                kill_leaders(
                    cluster, server, kills=options.kills, seed=options.seed, tell=lambda line: print(line, flush=True)
                )
            except AssertionError as exc:
                print(f"{exc}\n{cluster.logs()}", file=sys.stderr)
                return 1
    print(f"{options.kills} leaders killed: nothing was lost or left behind")
    return 0


if __name__ == "__main__":
    sys.exit(main())
