"""Cause incidents and type their remedies from the manual, while services use mutual TLS. Run it as scripts/drill."""

from __future__ import annotations

import argparse
import sys
import tempfile
import traceback
from functools import partial
from pathlib import Path

from tests.testkit.traffic.service_mesh import rotate
from tests.testkit.trials.drill_site import drill_site
from tests.testkit.trials.drills import DRILLS, drill


def main() -> int:
    """Return 1 if a drill failed."""
    parser = argparse.ArgumentParser(prog="scripts/drill", description=__doc__)
    parser.add_argument("drills", nargs="*", metavar="DRILL", help=f"by default all: {', '.join(DRILLS)}")
    parser.add_argument("--handshakes", type=int, default=100, help="of each client in each stage; default 100")
    parser.add_argument("--rotations", type=int, default=1, help="after each drill, as in scripts/mesh; default 1")
    options = parser.parse_args()
    if unknown := [name for name in options.drills if name not in DRILLS]:
        parser.error(f"there is no drill {unknown[0]}; choose from {', '.join(DRILLS)}")
    tell = partial(print, flush=True)
    try:
        with (
            tempfile.TemporaryDirectory(prefix="caserver-drill-") as directory,
            drill_site(Path(directory), handshakes=options.handshakes, tell=tell) as site,
        ):
            for seed, name in enumerate(options.drills or DRILLS):
                drill(site, name)
                rotate(site.mesh, rotations=options.rotations, handshakes=options.handshakes, seed=seed, tell=tell)
                site.recovered()
    except AssertionError as exc:
        traceback.print_exc()  # with the logs of all programs
        print(f"failed: {exc}", file=sys.stderr)
        return 1
    refusals = sum(seen["refused"] for seen in site.forgers.seen.values())
    print(f"none of {sum(site.mesh.clients.counts().values())} handshakes failed; {refusals} refusals of forged leaves")
    return 0


if __name__ == "__main__":
    sys.exit(main())
