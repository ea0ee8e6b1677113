"""Connect Envoy, nginx and Python through rotations while their workload agents are killed; fail if a handshake fails. Run it as scripts/mesh."""

from __future__ import annotations

import argparse
import sys
import tempfile
from pathlib import Path

from tests.testkit.processes.cluster import Cluster
from tests.testkit.traffic.service_mesh import rotate, service_mesh


def main() -> int:
    """Return 1 if a handshake failed."""
    parser = argparse.ArgumentParser(prog="scripts/mesh", description=__doc__)
    parser.add_argument("--rotations", type=int, default=5, help="default 5")
    parser.add_argument(
        "--handshakes", type=int, default=500, help="of each client in each rotation, at least; default 500"
    )
    parser.add_argument("--seed", type=int, default=1, help="of the delays before the kills")
    options = parser.parse_args()
    with (
        tempfile.TemporaryDirectory(prefix="caserver-mesh-") as directory,
        Cluster(Path(directory)).start_ready() as cluster,
        service_mesh(cluster.nodes[0], [f"{node.address}:{node.http_port}" for node in cluster]) as mesh,
    ):
        try:
            rotate(
                mesh,
                rotations=options.rotations,
                handshakes=options.handshakes,
                seed=options.seed,
                tell=lambda line: print(line, flush=True),
            )
        except AssertionError as exc:
            print(f"{exc}\n{mesh.shop.logs()}\n{mesh.web.logs()}", file=sys.stderr)
            return 1
    print("no handshake failed")
    return 0


if __name__ == "__main__":
    sys.exit(main())
