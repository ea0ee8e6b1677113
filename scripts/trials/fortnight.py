"""Take real programs through a rotation, 14 days on moved clocks, and a withdrawal. Run it as scripts/fortnight."""

from __future__ import annotations

import argparse
import sys
import traceback
from contextlib import ExitStack
from functools import partial

from tests.testkit.processes.other_releases import installed
from tests.testkit.trials.fortnight.site import Site, missing
from tests.testkit.trials.fortnight.trial import LONG, SHORT, Trial


def main() -> int:
    """Return 1 if the trial failed."""
    parser = argparse.ArgumentParser(prog="scripts/fortnight", description=__doc__)
    parser.add_argument("--short", action="store_true", help="as in the tests: steps of two days, and one etcd")
    parser.add_argument("--release", metavar="COMMIT", help="run caserver of this commit")
    parser.add_argument("--without-exec-roots", action="store_true", help="releases before 0.3.0 need this")
    options = parser.parse_args()
    if lacking := missing():
        parser.error(f"this needs {', '.join(lacking)}")
    form = SHORT if options.short else LONG
    try:
        with ExitStack() as stack:
            release = installed(options.release) if options.release else {}
            site = Site(stack, members=form.members, release=release, exec_roots=not options.without_exec_roots)
            Trial(site, form, tell=partial(print, flush=True)).run()
    except AssertionError as exc:
        traceback.print_exc()  # with the logs of all programs
        print(f"failed: {exc}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
