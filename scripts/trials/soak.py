"""Rotate the root of a mesh in use and kill a leader each time; fail if any service notices. Run it as scripts/soak.

Before that, waves of clients show that the memory of a server stays flat.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from functools import partial
from pathlib import Path

from scripts.trials.memory import soak_memory
from tests.testkit.processes.cluster import Cluster
from tests.testkit.programs.openbao import in_memory
from tests.testkit.trials.soak import soak


def main() -> int:
    """Return 1 if a server grew, a handshake or a leaf request failed, or the signing limit was exceeded."""
    parser = argparse.ArgumentParser(prog="scripts/soak", description=__doc__)
    parser.add_argument("--services", type=int, default=200, help="default 200")
    parser.add_argument("--seed", type=int, default=1, help="of the handshakes and of the delays before the kills")
    parser.add_argument("--waves", type=int, default=40, help="of clients, for the memory; default 40")
    options = parser.parse_args()
    tell = partial(print, flush=True)
    try:
        soak_memory(max(1, options.waves), tell)
    except AssertionError as exc:
        print(exc, file=sys.stderr)
        return 1
    with tempfile.TemporaryDirectory(prefix="caserver-soak-") as temporary:
        vault = Path(temporary) / "openbao"
        vault.mkdir()
        # All services have the same address, and each keeps two connections open.
        settings = {"limits": {"http_max_conns_per_client": 4 * options.services}}
        cluster = Cluster(Path(temporary) / "cluster", settings=settings)
        with in_memory(vault) as server, cluster.start_ready():
            try:
                soak(cluster, server, services=options.services, seed=options.seed, tell=tell)
            except AssertionError as exc:
                print(f"{exc}\n{cluster.logs()}", file=sys.stderr)
                return 1
    print("no service noticed a rotation or the loss of a leader")
    return 0


if __name__ == "__main__":
    sys.exit(main())
