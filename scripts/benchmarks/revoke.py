"""The time of ``connect ca revoke`` with five real workload agents: with a command for each, and with files alone.

The agents have joined three durable servers over HTTPS, and have been idle for some seconds. The time ends when the
command has ended and the files of each agent have only the new root.
"""

from __future__ import annotations

import argparse
import time
from contextlib import ExitStack
from statistics import fmean

from caserver.host.workload.commands import PAUSE
from scripts.benchmarks.fleet_cluster import Release, releases, revoke, servers, stolen_host
from scripts.benchmarks.wrk import Failed
from tests.testkit.processes.cluster import LOOPBACK, free_ports, wait_for
from tests.testkit.processes.workload_agent import WorkloadAgent

AGENTS = 5
KINDS = {"exec": (["-exec=true"], 15), "files": ([], 21)}  # with the flags of an agent, and the target in seconds


def measure(release: Release, flags: list[str]) -> float:
    """Return the seconds of one revocation."""
    ports = free_ports(3)
    with servers(release, ports) as cluster, ExitStack() as stack:
        leader, homes = cluster.leader(), [cluster.directory / f"host-{number}" for number in range(AGENTS)]
        for home in homes:
            home.mkdir()
            options = [f"-service={home.name}", f"-out={home}/join", *(f"-server={LOOPBACK}:{each}" for each in ports)]
            release.run("acl", "join-token", "create", *options, at=leader)
            options = [
                f"-service={home.name}",
                f"-out={home}/files",
                f"-join-file={home}/join",
                f"-state-dir={home}/state",
            ]
            stack.enter_context(WorkloadAgent(home, *options, *flags, environ=release.variables))
        stolen, files = stolen_host(leader), [home / "files/roots.pem" for home in homes]
        old = files[0].read_text()
        time.sleep(PAUSE)  # the first run of a command must not delay the next one
        began = time.monotonic()
        revoke(release, leader, stolen)
        wait_for("the end of the old root", lambda: all(old not in each.read_text() for each in files) or None)
        return time.monotonic() - began


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the options of this benchmark."""
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="default 3")
    parser.add_argument("--kind", choices=KINDS, action="append", help="repeatable; default both")
    parser.add_argument("--former", action="store_true", help="also measure release 0.3.0, in alternation")


def run(options: argparse.Namespace) -> None:
    """Print the mean time of each kind of agent beside its target."""
    try:
        with releases(with_former=options.former, changed={}) as compared:
            for kind in options.kind or KINDS:
                flags, target = KINDS[kind]
                rounds = [[measure(each, flags) for each in compared] for _ in range(max(1, options.rounds))]
                for release, times in zip(compared, zip(*rounds, strict=True), strict=True):
                    spread = f"{fmean(times):.1f} s ({min(times):.1f} to {max(times):.1f})"
                    print(
                        f"{kind:<7}{release.name:<14}{spread}" + ("" if release.is_former else f"; target {target} s")
                    )
    except Failed as exc:
        raise SystemExit(f"bench: {exc}") from None
