"""caserver beside Consul, OpenBao and CFSSL, as far as they are installed.

Three durable caserver servers with ACLs and audit trails, and three Consul servers. "OpenBao durable" makes the promise of
caserver: three voters store each certificate before the answer. "OpenBao no-store" and "CFSSL no-store" are one server that
stores no certificate. The requests come from 500 clients in turn, each with its own token, service and CSR, and each request
has another X-Request-Id.

Rounds alternate the order of the targets. The table shows medians. "cpu us" is the processor time of all servers of a target
for one request. Two ratios divide caserver by each peer within a round (lowest to highest): the requests per second, and the
requests per second of processor time. Above 1, caserver is ahead.

The leaves of --names have a common name and a DNS name. Those of the 500 services also have a granted DNS name and IP
address. Its ratio is the cost of a leaf with names, as a multiple of one without.

The servers of --hsm have their CA key in one token of SoftHSM. Its ratio is the cost of a leaf there, as a multiple of one
from the built-in provider. Its processor time includes the processes of the module.

A refused or broken request, a timeout or an invalid certificate ends the benchmark. So does a sampled certificate that
"OpenBao durable" has not stored.

The requests use plain HTTP, and no limit of CSRs is set. One core of the leader limits signing. Over a single connection,
each CSR waits for a commit of its own, which takes more than half of its time. For --package, the ratio is the speed of
this installation divided by that of the package.
"""

from __future__ import annotations

import argparse
import os
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import replace
from datetime import UTC, datetime
from importlib import metadata
from itertools import product
from pathlib import Path

import msgspec

from scripts.benchmarks.chart import draw
from scripts.benchmarks.commit import processor_seconds
from scripts.benchmarks.results import PRODUCT, Measurement, Report, summarize, table
from scripts.benchmarks.targets import PEERS, SERVICES, WORKS, Target, start_caserver, version_of
from scripts.benchmarks.wrk import Failed, Load, measure
from tests.testkit.processes.other_releases import FORMER

CONNECTIONS = [1, 16, 64]
Cell = tuple[str, int]  # kind of work, connections


def _clients(text: str) -> int:
    if not (text.isdecimal() and 1 <= int(text) <= len(SERVICES)):
        raise argparse.ArgumentTypeError(f'needs a number from 1 to {len(SERVICES)}, not "{text}"')
    return int(text)


def add_options(command: argparse.ArgumentParser) -> None:
    """Declare the options besides ``--seconds``."""
    command.add_argument("--rounds", type=int, default=5, help="measurements of each cell (default 5)")
    command.add_argument("--work", choices=WORKS, action="append", help="repeatable; default all")
    command.add_argument("--connections", type=int, nargs="+", default=CONNECTIONS, help="default 1 16 64")
    usage = f"clients, each with its own token and CSR (default and most: {len(SERVICES)})"
    command.add_argument("--clients", type=_clients, default=len(SERVICES), metavar="N", help=usage)
    command.add_argument(
        "--without", choices=PEERS, action="append", default=[], help="leave a product out; repeatable"
    )
    command.add_argument(
        "--package", type=Path, metavar="PROGRAM", help="also measure this caserver of scripts/package"
    )
    command.add_argument("--former", action="store_true", help=f"also measure release {FORMER.version}")
    command.add_argument("--two-roots", action="store_true", help="rotate the root of caserver first")
    command.add_argument("--names", action="store_true", help="also measure a caserver whose leaves have names")
    command.add_argument("--hsm", action="store_true", help="also measure a caserver with its key in SoftHSM")
    command.add_argument("--json", type=Path, metavar="FILE", help="write the results")
    command.add_argument("--svg", type=Path, metavar="FILE", help="draw a chart")


def start(stack: ExitStack, options: argparse.Namespace) -> tuple[list[Target], dict[str, str]]:
    """Start caserver and the installed peers; return them with their versions."""
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="caserver-bench-")))
    services = SERVICES[: options.clients]
    releases = [stack.enter_context(start_caserver(directory / PRODUCT, services=services))]
    versions = {PRODUCT: metadata.version(PRODUCT)}
    if options.former:
        releases.append(stack.enter_context(start_caserver(directory / "former", services=services, former=True)))
        versions[FORMER.version] = FORMER.version
    for mesh in releases if options.two_roots else ():
        mesh.rotate()
    targets: list[Target] = [*releases]
    package, without = options.package, options.without
    if options.names:
        targets.append(stack.enter_context(start_caserver(directory / "names", services=services, names=True)))
        versions[targets[-1].name] = versions[PRODUCT]
    if options.hsm:
        targets.append(stack.enter_context(start_caserver(directory / "hsm", services=services, hsm=True)))
        versions[targets[-1].name] = version_of("softhsm2-util", "--version")
    if package:
        targets.append(
            stack.enter_context(start_caserver(directory / "package", package.resolve(strict=True), services))
        )
        versions[targets[-1].name] = version_of(str(package))
    for name, peer in PEERS.items():
        program = None if name in without else peer.find()
        if program is None:
            say(f"without {name}" + ("" if name in without else ", which is not installed"))
            continue
        for number, start_target in enumerate(peer.starts):
            folder = directory / f"{name}-{number}"
            folder.mkdir()
            targets.append(stack.enter_context(start_target(folder, program, services)))
            versions[targets[-1].name] = version_of(program)
    return targets, versions


def say(text: str) -> None:
    """Print a line of progress."""
    print(f"==> {text}", file=sys.stderr, flush=True)


def measure_once(target: Target, load: Load, connections: int, seconds: int) -> Measurement:
    """Measure requests and the processor time of the servers."""
    answers: list[str] = []
    before = processor_seconds(target.pids())
    figures = measure(replace(load, check=answers.extend), connections, seconds)
    used = processor_seconds(target.pids()) - before
    load.check(answers)  # only now, because a check may send requests of its own
    return Measurement(figures.rate, figures.p50, figures.p99, used / figures.requests * 1e6)


def one_round(
    targets: Sequence[Target], cells: Iterable[Cell], seconds: int
) -> Iterator[tuple[Cell, str, Measurement]]:
    """Measure every cell with each target that can do the work."""
    for work, connections in cells:
        for target in targets:
            load = target.load(work)
            if load is None:
                continue
            try:
                yield (work, connections), target.name, measure_once(target, load, connections, seconds)
            except Failed as exc:
                raise SystemExit(f"bench: {target.name}, {WORKS[work]}, {connections} connections: {exc}") from exc


def run(options: argparse.Namespace) -> None:
    """Start the servers, measure, and write the results."""
    works = {work: title for work, title in WORKS.items() if work in (options.work or WORKS)}
    cells = list(product(works, options.connections))
    found: dict[Cell, dict[str, list[Measurement]]] = {cell: defaultdict(list) for cell in cells}
    with ExitStack() as stack:
        targets, versions = start(stack, options)
        say("warm-up")
        list(one_round(targets, product(works, [max(options.connections)]), 1))
        for number in range(options.rounds):
            say(f"round {number + 1} of {options.rounds}")
            for cell, name, measurement in one_round(targets[:: -1 if number % 2 else 1], cells, options.seconds):
                found[cell][name].append(measurement)
    report = Report(
        date=datetime.now(UTC).isoformat(timespec="seconds"),
        cores=os.cpu_count() or 1,
        versions=versions,
        rounds=options.rounds,
        seconds=options.seconds,
        rows=[row for cell, rounds in found.items() for row in summarize(*cell, rounds)],
    )
    print("\n".join(table(report.rows, works)))
    if options.json:
        options.json.write_bytes(msgspec.json.format(msgspec.json.encode(report)))
    if options.svg:
        options.svg.write_text(draw(report, works))
