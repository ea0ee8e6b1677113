"""Searches deeper than the tests do, or repeats one story."""

import argparse
import asyncio
import sys
import time

from tests.features.search.search import Search
from tests.features.search.situations import ALL, SITUATIONS, Situation


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.features.search", description=__doc__)
    parser.add_argument("--situation", action="append", choices=SITUATIONS, help="by default, all of them")
    parser.add_argument("--story", help="begin after these events, with commas between them, and try all events")
    parser.add_argument(
        "--deeper", type=int, default=0, help="events beyond the depth of the tests, or beyond the story"
    )
    options = parser.parse_args()
    situations = {name: SITUATIONS[name] for name in options.situation or SITUATIONS}
    if options.story is not None:
        situations = {"story": Situation.of(options.story, ALL)}
    has_faults = False
    for name, situation in situations.items():
        began = time.process_time()
        depth = situation.slow + options.deeper
        search = asyncio.run(Search(situation).run(depth))
        sys.stdout.write(f"{name}: depth {depth}, {len(search.states)} states, {time.process_time() - began:.1f} s\n")
        sys.stdout.write(search.report())
        sys.stdout.flush()
        has_faults |= bool(search.faults)
    return int(has_faults)


if __name__ == "__main__":
    raise SystemExit(main())
