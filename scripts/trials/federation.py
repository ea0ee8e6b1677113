"""Let Envoy and py-spiffe call each other across two federated clusters, through incidents. Run it as scripts/federation."""

from __future__ import annotations

import argparse
import os
import sys
import traceback
from contextlib import ExitStack

from tests.testkit.processes import netns
from tests.testkit.trials.federation.site import Site
from tests.testkit.trials.federation.trial import Trial


def tell(line: str) -> None:
    """Print a line in one piece: the shells of both clusters work at the same time."""
    print(f"{line}\n", end="", flush=True)


def main() -> int:
    """Return 1 if the trial failed."""
    parser = argparse.ArgumentParser(prog="scripts/federation", description=__doc__)
    parser.add_argument("--short", action="store_true", help="as in the tests: most incidents during one cut")
    options = parser.parse_args()
    if reason := netns.unavailable():
        parser.error(reason)
    netns.reexecute()
    os.environ["NO_PROXY"] = os.environ["no_proxy"] = "*"
    try:
        with ExitStack() as stack:
            Trial(Site(stack, tell), pause=0.5 if options.short else 0.2, tell=tell).run(short=options.short)
    except AssertionError as exc:
        traceback.print_exc()  # with the logs of all programs
        print(f"failed: {exc}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
