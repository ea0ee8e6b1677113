"""Simulate whole clusters on virtual time.

    scripts/sim --seed 17                      one run of 200 steps with three servers
    scripts/sim --seeds 1-500 --nodes 5        many runs, until one violates an invariant
    scripts/sim --seeds 1-500 --members        add and remove servers, too; begin with 1, 3, 4 or 5 of them
    scripts/sim --seeds 1-500 --hsm            keep the CA key in an HSM, too, whose devices fail
    scripts/sim --seeds 1-500 --machines       let machines join with JWTs, and bar them; also with --restores
    scripts/sim --seeds 1-50 --plant NAME      run with a bug of tests/sim/planted.py, until a run finds it
    scripts/sim --seed 17 --trace FILE         write every message, fault and log line of the run
    scripts/sim --seeds 1-20 --twice           run each seed twice and compare the traces
    scripts/sim --seeds 1-9 --years 50         rotate the root of one CA automatically for years, and check every day
    scripts/sim --seeds 1-500 --mesh           run servers and workload agents through months; lists all failing seeds
    scripts/sim --seeds 1-500 --mesh --pods    add a Kubernetes with two signers and pods
    scripts/sim --seeds 1-500 --mesh --tls-secrets    let two signers keep Secrets for pods that load them late
    scripts/sim --seeds 1-500 --mesh --partners    run two meshes that federate, with JWT-SVIDs
    scripts/sim --seeds 1-500 --mesh --post-quantum    go to ML-DSA and back, with some programs that lack it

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
from importlib import import_module
from pathlib import Path

import structlog

HASH_SEED = "0"
_VARIANTS = ("pods", "tls_secrets", "partners", "post_quantum")  # folders in tests/sim/mesh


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
    parser.add_argument(
        "--steps", type=int, help="steps of clients and faults (default 200); with --mesh, episodes (8)"
    )
    parser.add_argument("--mesh", action="store_true", help="simulate a mesh with workload agents instead of Raft")
    parser.add_argument("--pods", action="store_true", help="with --mesh, simulate pods and their signers, too")
    parser.add_argument("--tls-secrets", action="store_true", help="with --mesh, simulate Secrets instead of hosts")
    parser.add_argument("--partners", action="store_true", help="with --mesh, simulate two clusters that federate")
    parser.add_argument("--post-quantum", action="store_true", help="with --mesh, go to ML-DSA and back")
    parser.add_argument(
        "--nodes", type=int, choices=(1, 3, 4, 5), help="default 3; with --members it depends on the seed"
    )
    parser.add_argument("--years", type=int, help="years of automatic rotations instead of steps")
    parser.add_argument("--trace", type=Path, help="write the trace of the last run to this file")
    parser.add_argument("--restores", action="store_true", help="let clients save and restore snapshots, too")
    parser.add_argument("--members", action="store_true", help="let operators add and remove servers, too")
    parser.add_argument("--hsm", action="store_true", help="let operators keep the CA key in an HSM, too")
    parser.add_argument("--machines", action="store_true", help="let machines join with JWTs, and bar them")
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


def run_meshes(options: argparse.Namespace) -> int:
    """Run ``tests/sim/mesh`` with all seeds."""
    variant, *others = [name for name in _VARIANTS if getattr(options, name)] or [""]
    if others:
        sys.exit("give only one of --pods, --tls-secrets, --partners and --post-quantum")
    if options.hsm and (options.post_quantum or options.tls_secrets):
        sys.exit("--hsm cannot be used with --post-quantum or --tls-secrets")
    package = f"tests.sim.mesh.{variant}".removesuffix(".")
    plan, world = import_module(f"{package}.plan"), import_module(f"{package}.world")
    bugs = import_module("tests.sim.mesh.planted").PLANTED | import_module(f"{package}.planted").PLANTED
    if options.nodes or options.years or options.members or options.plant not in (None, *bugs):
        sys.exit("--mesh cannot be used with --nodes, --years, --members, or a bug of a cluster")
    began, counts, days, failed = time.process_time(), Counter[str](), 0.0, list[int]()
    steps, parts = options.steps or plan.EPISODES, bugs.get(options.plant)
    for seed in options.seed:
        report = world.simulate(plan.drawn(seed, steps, hsm=options.hsm), parts)
        violation = report.violation
        if options.twice and world.simulate(plan.drawn(seed, steps, hsm=options.hsm), parts).digest != report.digest:
            violation = "the two runs differ"
        counts.update(report.counts)
        days += report.days
        if options.trace is not None:
            options.trace.write_text("".join(report.trace))
        print(f"seed {seed}: {report.days:.0f} days, trace {report.digest}, {violation or 'ok'}", flush=True)
        failed += [seed] if violation else []
    print(*(f"{count:>9} {event}" for event, count in sorted(counts.items())), sep="\n")
    print(
        f"{len(options.seed)} seeds, {len(failed)} failed, {days:.0f} days in {time.process_time() - began:.0f} s of CPU"
    )
    if failed:
        bug = f" --plant {shlex.quote(options.plant)}" if options.plant else ""
        flags = f" --{variant.replace('_', '-')}" * bool(variant) + " --hsm" * options.hsm + bug
        print(f"repeat with: scripts/sim --mesh --seed {failed[0]} --steps {steps}{flags} --trace trace.txt")
    return 1 if failed else 0


def main() -> int:
    """Run all seeds."""
    from tests.sim.planted import PLANTED, PLANTED_IN_CHANGES, PLANTED_IN_HSM, PLANTED_IN_MACHINES  # noqa: PLC0415 - after fix_hashes
    from tests.sim.world import simulate  # noqa: PLC0415 - after fix_hashes

    bugs = PLANTED | PLANTED_IN_CHANGES | PLANTED_IN_HSM | PLANTED_IN_MACHINES
    in_mesh = import_module("tests.sim.mesh.planted").PLANTED
    in_variants = {bug: name for name in _VARIANTS for bug in import_module(f"tests.sim.mesh.{name}.planted").PLANTED}
    options = parse([*bugs, *in_mesh, *in_variants])
    if options.plant in in_variants:
        setattr(options, in_variants[options.plant], True)
    if options.mesh or options.plant in in_mesh or any(getattr(options, name) for name in _VARIANTS):
        return run_meshes(options)
    members = options.members or options.plant in PLANTED_IN_CHANGES
    if options.years:
        return rotate_for_years(options.seed, options.years)
    began, counts, virtual = time.monotonic(), Counter[str](), 0.0
    for seed in options.seed:
        rounds = [
            simulate(
                seed,
                steps=options.steps or 200,
                nodes=options.nodes,
                parts=bugs.get(options.plant),
                keep_trace=options.trace is not None,
                restores=options.restores or options.plant in PLANTED_IN_MACHINES,
                members=members,
                hsm=options.hsm or options.plant in PLANTED_IN_HSM,
                machines=options.machines or options.plant in PLANTED_IN_MACHINES,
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
