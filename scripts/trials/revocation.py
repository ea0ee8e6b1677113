"""Revoke stolen hosts while nginx, Envoy and PostgreSQL fail to follow, and after lost servers. Run it as scripts/revocation."""

from __future__ import annotations

import argparse
import os
import sys
import traceback
from contextlib import ExitStack

from scripts.trials.federation import tell
from tests.testkit.trials.revocation.site import Site, unavailable
from tests.testkit.trials.revocation.stages import STAGES
from tests.testkit.trials.revocation.trial import Trial

PAUSE = 0.1  # seconds between two connections of a client


def main() -> int:
    """Return 1 if the trial failed."""
    parser = argparse.ArgumentParser(prog="scripts/revocation", description=__doc__)
    choices = f"by default all; they run in this order: {', '.join(STAGES)}"
    parser.add_argument("stages", nargs="*", metavar="STAGE", help=choices)
    parser.add_argument("--without-partner", action="store_true", help="as in the tests: no step waits for a partner")
    options = parser.parse_args()
    if unknown := [name for name in options.stages if name not in STAGES]:
        parser.error(f"there is no stage {unknown[0]}; choose from {', '.join(STAGES)}")
    if reason := unavailable():
        parser.error(reason)
    stages = {name: stage for name, stage in STAGES.items() if name in (options.stages or STAGES)}
    os.environ["NO_PROXY"] = os.environ["no_proxy"] = "*"
    try:
        with ExitStack() as stack:
            site = Site(stack, tell, has_partner=not options.without_partner)
            Trial(site, stack, pause=PAUSE, tell=tell).run(stages)
    except AssertionError as exc:
        traceback.print_exc()  # with the logs of all programs
        print(f"failed: {exc}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
