"""The time of ``revoke`` with five real workload agents: with nginx and a check, with a command, and with files alone.

Only a check verifies a host. The other kinds get time to load their files after the withdrawal.

The agents have joined three durable servers over HTTPS, and have been idle for some seconds. The time ends when the
command has ended and the files of each agent have only the new root.
"""

from __future__ import annotations

import argparse
import os
import shutil
import time
from contextlib import ExitStack
from statistics import fmean

from caserver.common.holder_times import PAUSE
from scripts.benchmarks.fleet_cluster import FORMER_NAME, Release, releases, revoke, servers, stolen_host
from scripts.benchmarks.results import Ratio
from scripts.benchmarks.wrk import Failed
from tests.testkit.processes.cluster import LOOPBACK, free_ports, wait_for
from tests.testkit.processes.workload_agent import WorkloadAgent
from tests.testkit.programs.examples import Machine, run_nginx

AGENTS = 5
KINDS = ("check", "exec", "files")
_NGINX = 8443  # its port in the example


def start_host(release: Release, machine: Machine, kind: str, stack: ExitStack) -> None:
    """Start the programs of a machine that has its join string."""
    home = machine.directory
    flags = ["-service=web", f"-out={machine.files('web')}", f"-join-file={home}/join", f"-state-dir={home}/state"]
    if kind == "exec":
        flags += ["-exec=true"]
    elif kind == "check":
        flags += [f"-exec={home}/bin/systemctl reload nginx", f"-check={LOOPBACK}:{machine.port(_NGINX)}"]
        (home / "nginx.unit").write_text(f"0 {os.getpid()}\n")  # the first reload does nothing
    stack.enter_context(WorkloadAgent(home, *flags, environ=release.variables))
    if kind == "check":
        shutil.copy(machine.example("nginx/server.conf"), home / "conf.d")
        run_nginx(machine)


def measure(release: Release, kind: str) -> float:
    """Return the seconds of one revocation."""
    ports = free_ports(3)
    with servers(release, ports) as cluster, ExitStack() as stack:
        leader = cluster.leader()
        machines = [stack.enter_context(Machine([""])) for _ in range(AGENTS)]
        for machine in machines:
            options = [f"-out={machine.directory}/join", *(f"-server={LOOPBACK}:{port}" for port in ports)]
            release.run("acl", "join-token", "create", "-service=web", *options, at=leader)
            start_host(release, machine, kind, stack)
        stolen = stolen_host(leader)
        files = [machine.files("web") / "roots.pem" for machine in machines]
        old = files[0].read_text()
        time.sleep(PAUSE)  # the first run of a command must not delay the next one
        began = time.monotonic()
        revoke(release, leader, stolen)
        wait_for("the end of the old root", lambda: all(old not in each.read_text() for each in files) or None)
        return time.monotonic() - began


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the options of this benchmark."""
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="default 3")
    parser.add_argument("--kind", choices=KINDS, action="append", help="repeatable; default all")
    parser.add_argument("--former", action="store_true", help=f"also measure release {FORMER_NAME}, in alternation")


def run(options: argparse.Namespace) -> None:
    """Print the mean time of each kind of agent."""
    kinds = options.kind or KINDS
    if "check" in kinds and (os.geteuid() != 0 or not shutil.which("nginx")):
        raise SystemExit("bench: the kind check needs nginx and root; choose another one with --kind")
    try:
        with releases(with_former=options.former, changed={}) as installed:
            for kind in kinds:
                rounds = [[measure(release, kind) for release in installed] for _ in range(max(1, options.rounds))]
                for release, times in zip(installed, zip(*rounds, strict=True), strict=True):
                    print(f"{kind:<7}{release.name:<14}{fmean(times):.1f} s ({min(times):.1f} to {max(times):.1f})")
                if options.former:
                    print(f"{kind:<7}{'ratio':<14}{Ratio.of(*zip(*rounds, strict=True))}")
    except Failed as exc:
        raise SystemExit(f"bench: {exc}") from None
