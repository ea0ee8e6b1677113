"""Send valid and broken requests, made from ``/openapi.json``, to a server. Run it as scripts/fuzz.

The exit code is 1 if an answer was a 5xx or differs from the document. Equal seeds send equal requests.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from pathlib import Path

from caserver.api.routes.table import ROUTES
from tests.testkit.cluster import Cluster
from tests.testkit.fuzz import fuzz

MUTATIONS = 9  # of each request
FAULTS_SHOWN = 20


def main() -> int:
    """Start a server, send the requests, print the answers."""
    parser = argparse.ArgumentParser(prog="scripts/fuzz", description=__doc__)
    parser.add_argument("--requests", type=int, default=50_000, help="default 50000")
    parser.add_argument("--seed", type=int, default=0)
    options = parser.parse_args()
    examples = -(-options.requests // (len(ROUTES) * (MUTATIONS + 1)))
    with (
        tempfile.TemporaryDirectory(prefix="caserver-fuzz-") as directory,
        Cluster(Path(directory), ("n1",), dev=True).start_ready() as cluster,
    ):
        summary = fuzz(
            cluster.nodes[0].url,
            examples=examples,
            number=options.seed,
            mutations=MUTATIONS,
            progress=lambda operation: print(operation, flush=True),
        )
        alive = cluster.nodes[0].running
    print(summary.table())
    print(*summary.faults[:FAULTS_SHOWN], sep="\n")
    return 0 if alive and not summary.faults else 1


if __name__ == "__main__":
    sys.exit(main())
