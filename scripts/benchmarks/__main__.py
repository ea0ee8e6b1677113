"""Measure servers on loopback. Run it as scripts/bench BENCHMARK.

The load generator shares the machine with the servers, so real servers are faster.
"""

from __future__ import annotations

import argparse
import sys
from pathlib import Path
from types import ModuleType

from scripts.benchmarks import (
    apply,
    commands,
    commit,
    compare,
    fleet,
    flood,
    grants,
    growth,
    hosts,
    mldsa,
    overload,
    peers,
    pods,
    revoke,
    secrets,
    start,
    vault,
    waiters,
)


def parse() -> argparse.Namespace:
    """Parse the command line; each benchmark is a subcommand."""
    parser = argparse.ArgumentParser(prog="scripts/bench", description=__doc__)
    benchmarks = parser.add_subparsers(metavar="BENCHMARK", required=True)

    def add(name: str, module: ModuleType, *, seconds: int = 0) -> argparse.ArgumentParser:
        text = module.__doc__ or ""
        command = benchmarks.add_parser(
            name, help=text.partition("\n")[0], description=text, formatter_class=argparse.RawDescriptionHelpFormatter
        )
        if seconds:
            usage = f"length of each measurement (default {seconds})"
            command.add_argument("--seconds", type=int, default=seconds, help=usage)
        command.set_defaults(run=module.run)
        return command

    compare.add_options(add("compare", compare, seconds=3))
    fleet.add_options(add("fleet", fleet, seconds=52))
    mldsa.add_options(add("mldsa", mldsa, seconds=3))
    revoke.add_options(add("revoke", revoke))
    waiters_options = add("waiters", waiters)
    waiters_options.add_argument("--clients", type=int, default=10_000, help="default 10000")
    add("start", start)
    starts = add("commands", commands)
    starts.add_argument("--rounds", type=int, default=21, help="default 21")
    starts.add_argument("--environment", type=Path, default=sys.prefix, help=argparse.SUPPRESS)  # set by scripts/bench
    add("overload", overload, seconds=30)
    add("commit", commit, seconds=5)
    add("peers", peers, seconds=2)
    pods.add_options(add("pods", pods))
    secrets.add_options(add("secrets", secrets))
    add("vault", vault, seconds=5)
    flood_options = add("flood", flood, seconds=5)
    flood_options.add_argument("--kind", choices=flood.FLOODS, action="append", help="repeatable; default all")
    add("hosts", hosts).add_argument("--hosts", type=int, action="append", help="repeatable; default 1000 to 100000")
    add("grants", grants)
    add("apply", apply)
    growth_options = add("growth", growth)
    growth_options.add_argument("--most", type=int, default=1_000_000, help="skip larger sizes (default 1000000)")
    growth_options.add_argument("--json", type=Path, metavar="FILE", help="write the figures to FILE")
    growth_options.add_argument("--svg", type=Path, metavar="FILE", help="write the plots to FILE")
    return parser.parse_args()


if __name__ == "__main__":
    options = parse()
    options.run(options)
