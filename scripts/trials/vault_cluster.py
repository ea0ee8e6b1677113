"""Change the CA through standbys of Vault, then time its failovers. TEST_VAULT_PROGRAM replaces OpenBao."""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections.abc import Callable
from itertools import product
from pathlib import Path

from tests.testkit.processes.cluster import Cluster
from tests.testkit.programs.openbao import Server
from tests.testkit.programs.vault_cluster import three_servers
from tests.testkit.trials.vault_cluster import LOSSES, SIGNS_WITHIN, fail_over, move_and_renew


def main() -> int:
    """Return 1 if signing came back too late. A failed change ends the trial with its error."""
    parser = argparse.ArgumentParser(prog="scripts/vault-cluster", description=__doc__)
    parser.add_argument("--changes", type=int, default=50, help="moves and renewals at each address; default 50")
    parser.add_argument("--failovers", type=int, default=3, help="of each kind at each address; default 3")
    options = parser.parse_args()
    longest = 0.0
    with (
        tempfile.TemporaryDirectory(prefix="caserver-vault-cluster-") as temporary,
        three_servers(Path(temporary) / "vault") as vault,
        vault.haproxy() as balancer,
        Cluster(Path(temporary) / "cluster").start_ready() as cluster,
    ):
        node = cluster.followers()[0]
        entries: dict[str, Callable[[], Server]] = {
            "a standby": lambda: vault.standbys()[0],
            "HAProxy to all servers": lambda: balancer.to_all,
            "HAProxy to the active server": lambda: balancer.to_active,
        }
        for name, entry in entries.items():
            move_and_renew(node, entry(), changes=options.changes)
            print(f"{name}: {options.changes} moves and renewals succeeded", flush=True)
            for loss, _ in product(LOSSES, range(options.failovers)):
                seconds = fail_over(node, vault, entry(), loss)
                longest = max(longest, seconds)
                print(f"{name}: active server {loss}; leaves {seconds:.2f} s after Vault served again", flush=True)
    return 0 if longest < SIGNS_WITHIN else 1


if __name__ == "__main__":
    sys.exit(main())
