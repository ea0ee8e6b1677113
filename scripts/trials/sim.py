"""Simulate whole clusters on virtual time.

    scripts/sim --seed 17                      one run of 200 steps with three servers
    scripts/sim --seeds 1-500 --nodes 5        many runs, until one violates an invariant
    scripts/sim --seeds 1-500 --members        add and remove servers, too; begin with 1, 3, 4 or 5 of them
    scripts/sim --seeds 1-50 --plant NAME      run with a bug of tests/sim/planted.py, until a run finds it
    scripts/sim --seed 17 --trace FILE         write every message, fault and log line of the run
    scripts/sim --seeds 1-20 --twice           run each seed twice and compare the traces
    scripts/sim --seeds 1-9 --years 50         rotate the root of one CA automatically for years, and check every day

A violation prints the command that repeats the run exactly, and the exit code is 1.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import shlex
import sys
import time
from collections import Counter
from pathlib import Path

import structlog

HASH_SEED = "0"


def fix_hashes() -> None:
    """Restart this program with a fixed PYTHONHASHSEED, so that equal seeds give equal runs."""
    if os.environ.get("PYTHONHASHSEED") != HASH_SEED:
        os.execve(sys.executable, [sys.executable, *sys.orig_argv[1:]], os.environ | {"PYTHONHASHSEED": HASH_SEED})  # noqa: S606 - itself


def seeds_of(text: str) -> range:
    """Parse ``7`` or ``1-500``."""
    first, _, last = text.partition("-")
    return range(int(first), int(last or first) + 1)


def parse(bugs: list[str]) -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(
        prog="scripts/sim", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--seed", "--seeds", type=seeds_of, required=True, help="one seed, or FIRST-LAST")
    parser.add_argument("--steps", type=int, default=200, help="steps of clients and faults (default 200)")
    parser.add_argument(
        "--nodes", type=int, choices=(1, 3, 4, 5), help="default 3; with --members it depends on the seed"
    )
    parser.add_argument("--years", type=int, help="years of automatic rotations instead of steps")
    parser.add_argument("--trace", type=Path, help="write the trace of the last run to this file")
    parser.add_argument("--restores", action="store_true", help="let clients save and restore snapshots, too")
    parser.add_argument("--members", action="store_true", help="let operators add and remove servers, too")
    parser.add_argument("--plant", choices=bugs, metavar="NAME", help=f"plant a bug: {'; '.join(bugs)}")
    parser.add_argument("--twice", action="store_true", help="run each seed twice and compare")
    return parser.parse_args()


def rotate_for_years(seeds: range, years: int) -> int:
    """Run ``tests/sim/years.py`` with all seeds."""
    from tests.sim.years import live  # noqa: PLC0415 - after fix_hashes

    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger("critical"))
    for seed in seeds:
        life = asyncio.run(live(years, {}, seed=seed))
        counts = f"{life.days} days, {life.rotations} rotations, {life.handshakes} handshakes"
        print(f"seed {seed}: {counts}, {len(life.faults)} faults", *life.faults, sep="\n", flush=True)
        if life.faults:
            return 1
    return 0


def main() -> int:
    """Run all seeds."""
    from tests.sim.planted import PLANTED, PLANTED_IN_CHANGES  # noqa: PLC0415 - after fix_hashes
    from tests.sim.world import simulate  # noqa: PLC0415 - after fix_hashes

    bugs = PLANTED | PLANTED_IN_CHANGES
    options = parse(list(bugs))
    members = options.members or options.plant in PLANTED_IN_CHANGES
    if options.years:
        return rotate_for_years(options.seed, options.years)
    began, counts, virtual = time.monotonic(), Counter[str](), 0.0
    for seed in options.seed:
        rounds = [
            simulate(
                seed,
                steps=options.steps,
                nodes=options.nodes,
                parts=bugs.get(options.plant),
                keep_trace=options.trace is not None,
                restores=options.restores,
                members=members,
            )
            for _ in range(2 if options.twice else 1)
        ]
        report = rounds[0]
        counts.update(report.counts)
        virtual += report.seconds
        if options.trace is not None:
            options.trace.write_text("".join(report.kept))
        print(f"seed {seed}: {report.lines} lines, trace {report.trace[:16]}, {report.verdict}", flush=True)
        if len({each.trace for each in rounds}) > 1:
            print(f"the two runs of seed {seed} differ")
            return 1
        if report.violation:
            planted = f" --plant {shlex.quote(options.plant)}" if options.plant else ""
            print(f"{report.traceback}repeat with: {report.command}{planted}")
            return 1
    print(f"{len(options.seed)} seeds, {virtual:.0f} virtual seconds in {time.monotonic() - began:.1f}")
    print(*(f"{count:>8} {event}" for event, count in sorted(counts.items())), sep="\n")
    return 0


if __name__ == "__main__":
    fix_hashes()
    sys.exit(main())
