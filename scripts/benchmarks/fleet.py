"""A fleet of hosts over HTTPS: they join and get their first leaf, wait, and go through a rotation and a revocation.

Three durable servers with ACLs, audit trails and the limits that `caserver init` writes. All sizes get the same settings
and the same number of processes for their hosts, so that they can be compared. Each simulated host has its own address,
join token, token and service. It logs in, reconnects and reports like an agent with `exec` and `check`. The run fails if a
host gets no leaf; a sample of the leaves is verified. The key exchange of TLS uses P-256, whatever this machine prefers.

With --former, release 0.5.0 runs in alternation, with its own hosts and commands, and with the same settings.
The last table then has the ratios. The cost of a host is what it adds to servers without hosts. At rest,
that is so little that it needs thousands of hosts and a quiet machine.

A host starts when an earlier one has its leaf, as in a rollout. If thousands start together (--at-once) or renew together
(--window 0), the simulated hosts may be too slow for their own timeouts; the output says so. --one-core makes the servers
the slower side. --slow-leader starves only the leader, and only during the revocation; the hosts should keep their connections.

A revocation lasts until the command has ended and each host has the trust bundle without the old roots. Its timeline
shows when the hosts have learnt of each step, and when the last one has reported it. Afterwards, an
operator looks at the leader with `status`, the requests of the page, and scrapes: first at rest, then after a rotation that no
host follows. Meanwhile a client sends one trivial request after the other, and its longest wait shows for how long the leader's
event loop was held. In the earlier phases, nobody reads the health of the cluster.

"cpu" is the processor time of all servers, "leader" that of the leader's main thread, and "hosts cpu" that of the simulated
hosts on the same machine. "MB" is the peak memory of the largest server, and "full gc" counts the full garbage collections of all servers.
"KB" is the traffic of the hosts, with the headers of
IP and TCP. Each limit under "at least" is the time that this limit alone would need. A ratio of seconds shows the growth of the
cost only if the processor limits both sizes.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import math
import multiprocessing
import os
import re
import signal
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import astuple, dataclass
from functools import partial
from itertools import pairwise, product
from multiprocessing.connection import Connection
from operator import attrgetter
from pathlib import Path
from statistics import fmean

from caserver.common.holder_times import PAUSE
from caserver.common.net.descriptors import Shares, raise_limit
from scripts.benchmarks.commit import processor_seconds, with_children
from scripts.benchmarks.fleet_cluster import (
    FORMER_NAME,
    Release,
    full_collections,
    join_tokens,
    releases,
    revoke,
    servers,
    stolen_host,
)
from scripts.benchmarks.fleet_connection import Address
from scripts.benchmarks.fleet_host import Host
from scripts.benchmarks.fleet_leader import longest_holds, main_thread_seconds, starved
from scripts.benchmarks.fleet_servers import Shared, Step
from scripts.benchmarks.targets import ROOTS, check_certificates
from scripts.benchmarks.wrk import Failed
from tests.testkit.processes.cluster import LOOPBACK, MANAGEMENT, Cluster, Node, free_ports

PER_PROCESS = 5000  # hosts of the largest size; each has one connection, and up to six after a failure
SAMPLE = 50  # leaves of each process and phase
STALL_MAX = 300.0  # seconds in which no host of a process gets its leaf
CORES = sorted(os.sched_getaffinity(0))
_TICK = 0.01  # seconds; the least processor time that can be measured
Common = tuple[list[Address], str, float, bool, int]  # servers, trust domain, --window, is 0.5.0, --at-once
_SETTLING = 2.0  # seconds from the last leaf of the cold start to the rest


@dataclass(frozen=True, slots=True)
class Phase:
    """The cost of one phase."""

    seconds: float
    cpu: float
    leader_cpu: float
    hosts_cpu: float
    megabytes: float
    counts: Counter[str]
    failures: Counter[str]
    steps: list[Step]  # in seconds from its beginning


Run = dict[str, Phase]  # of one release with one size


async def collect(received: asyncio.Queue[tuple[str, bytes]], count: int, shared: Shared) -> list[tuple[str, bytes]]:
    """Wait for ``count`` leaves, and return a sample of them."""
    leaves = list[tuple[str, bytes]]()
    try:
        while len(leaves) < count:
            async with asyncio.timeout(STALL_MAX):
                leaves.append(await received.get())
    except TimeoutError:
        missing = f"{count - len(leaves)} of {count} hosts have no leaf, and none got one for {STALL_MAX:g} s"
        raise Failed(f"{missing}: {dict(shared.failures)}") from None
    return leaves[:: 1 + count // SAMPLE]


def simulate(pipe: Connection, common: Common, join_tokens: dict[int, str], share: float) -> None:
    """Run some hosts in this process. The parent begins a phase, says whether to wait for leaves, and gets them with the counts."""
    raise_limit()
    shared = Shared(*common[:4], asyncio.Semaphore(math.ceil(common[4] * share)))
    hosts = [Host(shared, *each) for each in join_tokens.items()]

    async def serve() -> None:
        received = asyncio.Queue[tuple[str, bytes]]()
        if parent := multiprocessing.parent_process():
            asyncio.get_running_loop().add_reader(parent.sentinel, os._exit, 1)  # the benchmark was killed
        async with asyncio.TaskGroup() as group:
            group.create_task(shared.sockets.run(shared.failures))
            while True:
                if await asyncio.to_thread(pipe.recv):  # the start
                    for host in hosts:
                        group.create_task(host.run(received))
                shared.counts.clear()
                shared.steps.clear()
                before = shared.sockets.traffic()
                count = len(hosts) if await asyncio.to_thread(pipe.recv) else 0
                leaves = await collect(received, count, shared)
                shared.counts["bytes"] = shared.sockets.traffic() - before
                pipe.send((leaves, shared.counts, shared.failures, shared.steps))
                shared.failures.clear()

    gc.disable()  # real hosts do not share a heap, whose collections take longer with each of them
    pipe.send(None)
    try:
        asyncio.new_event_loop().run_until_complete(serve())
    except* Failed as failed:
        while isinstance(failed.exceptions[0], ExceptionGroup):
            failed = failed.exceptions[0]
        pipe.send(failed.exceptions[0])


class Fleet:
    """The processes of the simulated hosts."""

    def __init__(
        self, cluster: Cluster, common: Common, join_tokens: Sequence[str], processes: int, stack: ExitStack
    ) -> None:
        self._cluster, self._leader = cluster, cluster.leader()
        self._servers = [node.process.pid for node in cluster if node.process is not None]
        self._pipes, self._pids = list[Connection](), list[int]()
        context, numbered = multiprocessing.get_context("spawn"), list(enumerate(join_tokens))
        for first in range(min(processes, len(numbered))):
            ours, theirs = context.Pipe()
            part = dict(numbered[first::processes])
            process = context.Process(
                target=simulate, args=(theirs, common, part, len(part) / len(numbered)), daemon=True
            )
            process.start()
            theirs.close()
            stack.callback(process.kill)
            self._pipes.append(ours)
            self._pids.append(process.pid or 0)
        for pipe in self._pipes:
            pipe.recv()

    def suspend(self) -> None:
        """Stop the hosts for good, and keep their connections."""
        for pid in self._pids:
            os.kill(pid, signal.SIGSTOP)

    def measure(self, begin: Callable[[], object], *, new_leaves: bool, starts_hosts: bool = False) -> Phase:
        """Call ``begin``, and wait until each host has a new leaf of the active root, if it needs one."""
        began, cpu, hosts_cpu = time.monotonic(), processor_seconds(self._servers), processor_seconds(self._pids)
        leader_cpu, collections = main_thread_seconds(self._leader), full_collections(self._cluster)
        for pipe in self._pipes:
            pipe.send(starts_hosts)
        begin()
        for pipe in self._pipes:
            pipe.send(new_leaves)
        leaves, counts, failures, steps = [], Counter[str](), Counter[str](), dict[int, Step]()
        for pipe in self._pipes:
            if isinstance(report := pipe.recv(), Failed):
                raise report
            leaves += report[0]
            counts += report[1]
            failures += report[2]
            steps |= {index: each.joined(steps.get(index, each)) for index, each in report[3].items()}
        counts["full gc"] = full_collections(self._cluster) - collections
        timeline = [Step(*(at - began for at in astuple(steps[index]))) for index in sorted(steps)]
        cpu, hosts_cpu = processor_seconds(self._servers) - cpu, processor_seconds(self._pids) - hosts_cpu
        leader_cpu = main_thread_seconds(self._leader) - leader_cpu
        megabytes = max(sum(map(peak, with_children([each]))) for each in self._servers)
        phase = Phase(time.monotonic() - began, cpu, leader_cpu, hosts_cpu, megabytes, counts, failures, timeline)
        active = {
            each["RootCert"] for each in self._leader.get(ROOTS, token=MANAGEMENT).json()["Roots"] if each["Active"]
        }
        check_certificates([(pem, {key}) for pem, key in leaves], active)
        return phase


def rotate(leader: Node) -> None:
    """Begin a rotation."""
    leader.put("/v1/connect/ca/rotate", token=MANAGEMENT).json()


def show_timeline(phase: Phase) -> None:
    """Print the course of each change of the roots. The time between a last report and the next change is the leader's."""
    for step in phase.steps:
        reported = f"last report at {step.last_reported:.1f} s" if step.last_reported > 0 else "no report"
        print(f"    hosts learn of a change from {step.first_known:.1f} to {step.last_known:.1f} s; {reported}")


def show_holds(release: Release, leader: Node, fleet: Fleet) -> None:
    """Print for how long an operator holds the loop of the leader. This ends the hosts."""

    def show(situation: str) -> None:
        holds = ", ".join(f"{name} {1000 * seconds:.0f} ms" for name, seconds in longest_holds(release, leader).items())
        print(f"Longest hold of the leader's loop {situation}: {holds}; target: at most 100 ms", flush=True)

    show("at rest")
    fleet.suspend()
    rotate(leader)
    time.sleep(_SETTLING)
    show("with all hosts behind")


def peak(pid: int) -> float:
    """Return the most memory that a process has had since the last call, in MB."""
    kibibytes = int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[0])
    Path(f"/proc/{pid}/clear_refs").write_text("5")
    return kibibytes * 1024 / 1e6


def measure(release: Release, hosts: int, options: argparse.Namespace) -> Run:
    """Measure a fleet of one size, and print each phase."""
    settings, ports, phases = release.settings, free_ports(3), Run()
    waiting = settings["http_max_blocked_queries"]
    room = len(ports) * min(waiting, Shares.of(raise_limit(), listeners=2, waiting=waiting).per_listener)
    if hosts > room:
        raise Failed(f"only {room:,} hosts can wait; raise `ulimit -Hn`, or --set http_max_blocked_queries=N")
    print(f"\n{release.name.capitalize()}, {hosts:,} hosts; {', '.join(f'{a} = {b}' for a, b in settings.items())}")
    counted = ("requests", "handshakes", "logins", "reports", "full gc")
    print(
        f"{'':<12}{'seconds':>9}{'cpu s':>8}{'cores':>7}{'leader s':>10}{'hosts cpu s':>13}{'MB':>6}{'KB':>9}"
        + "".join(f"{each:>12}" for each in counted)
    )

    def show(name: str, phase: Phase, window: float = 0.0) -> None:
        phases[name] = phase
        print(
            f"{name:<12}{phase.seconds:>9.1f}{phase.cpu:>8.2f}{phase.cpu / phase.seconds:>7.2f}"
            f"{phase.leader_cpu:>10.2f}{phase.hosts_cpu:>13.1f}{phase.megabytes:>6.0f}{phase.counts['bytes'] // 1000:>9,}"
            + "".join(f"{phase.counts[each]:>12,}" for each in counted),
            flush=True,
        )
        rates = settings["csr_max_per_second"], len(ports) * settings["http_unauthenticated_per_second"]
        bounds = {
            "processor": phase.cpu if options.one_core else (phase.cpu + phase.hosts_cpu) / len(CORES),
            "CSRMaxPerSecond": rates[0] and hosts / rates[0],
            "unauthenticated requests": rates[1] and phase.counts["unauthenticated"] / rates[1],
            "reissue window": window,
        }
        if name not in {"no hosts", "at rest"}:
            largest = sorted(bounds.items(), key=lambda each: -each[1])
            print(f"    at least: {', '.join(f'{limit} {seconds:.0f} s' for limit, seconds in largest if seconds)}")
        for failure, count in phase.failures.most_common():
            print(f"    {count:,} x {failure}")

    if options.one_core:
        os.sched_setaffinity(0, CORES[:1])  # processes inherit it
    with servers(release, ports) as cluster, ExitStack() as stack:
        if options.one_core:
            os.sched_setaffinity(0, CORES[1:] or CORES)
        leader = cluster.leader()
        addresses, trust_domain = [(LOOPBACK, port) for port in ports], leader.get(ROOTS).json()["TrustDomain"]
        common = addresses, trust_domain, options.window, release.is_former, options.at_once
        fleet = Fleet(cluster, common, join_tokens(leader, hosts), math.ceil(max(options.hosts) / PER_PROCESS), stack)
        rest = partial(time.sleep, options.seconds)
        if not options.cold_only:
            time.sleep(_SETTLING)
            show("no hosts", fleet.measure(rest, new_leaves=False))
        show("cold start", fleet.measure(lambda: None, new_leaves=True, starts_hosts=True))
        if options.cold_only:
            return phases
        time.sleep(_SETTLING)
        show("at rest", fleet.measure(rest, new_leaves=False))
        if options.idle_only:
            return phases
        window = min(float(leader.get(ROOTS).headers["x-caserver-reissue-window"]), options.window)
        rotated = fleet.measure(partial(rotate, leader), new_leaves=True)
        show("rotation", rotated, window)
        time.sleep(min(PAUSE, options.seconds))  # the last run of a command must not delay the next one
        revoking = partial(revoke, release, leader, stolen_host(leader))
        with starved(leader, options.slow_leader):
            show("revocation", fleet.measure(revoking, new_leaves=True))
        print(f"    {phases['revocation'].seconds / rotated.seconds:.2f} times the rotation")
        show_timeline(phases["revocation"])
        show_holds(release, leader, fleet)
    return phases


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the options of this benchmark."""

    def setting(text: str) -> tuple[str, int]:
        name, value = text.split("=")
        return name, int(value)

    parser.add_argument("--hosts", type=int, nargs="+", default=[1000, 10_000], metavar="N", help="default 1000 10000")
    parser.add_argument("--at-once", type=int, default=100, metavar="N", help="hosts that start together (default 100)")
    parser.add_argument("--rounds", type=int, default=1, metavar="N", help="measure the sizes in turn N times")
    parser.add_argument("--former", action="store_true", help=f"compare with release {FORMER_NAME}, in alternation")
    parser.add_argument("--cold-only", action="store_true", help="measure only the cold start")
    parser.add_argument("--idle-only", action="store_true", help="end before the rotation")
    parser.add_argument("--one-core", action="store_true", help="give the three servers one core, the hosts the others")
    usage = "let the leader run only for this share of the revocation, such as 0.1"
    parser.add_argument("--slow-leader", type=float, default=1.0, metavar="SHARE", help=usage)
    usage = "renew within this many seconds after the rotation; by default the servers decide"
    parser.add_argument("--window", type=float, default=float("inf"), help=usage)
    usage = "change csr_max_per_second or a key of limits; repeatable"
    parser.add_argument("--set", type=setting, action="append", default=[], metavar="KEY=N", help=usage)


def run(options: argparse.Namespace) -> None:
    """Measure each size, and print how the mean cost grows, and how it compares with the former release."""
    runs: dict[tuple[bool, int], list[Run]] = {}  # by ``is_former`` and size
    try:
        with releases(with_former=options.former, changed=dict(options.set)) as compared:
            limit = compared[0].settings["csr_max_per_second"]
            for number, hosts in product(range(max(1, options.rounds)), options.hosts):
                for release in compared[:: -1 if number % 2 else 1]:
                    runs.setdefault((release.is_former, hosts), []).append(measure(release, hosts, options))
    except Failed as exc:
        raise SystemExit(f"bench: {exc}") from None

    def means(hosts: int, name: str) -> list[float]:
        phases = [each[name] for each in runs[False, hosts]]
        return [fmean(map(attrgetter(cost), phases)) for cost in ("seconds", "cpu", "megabytes")]

    for few, many in pairwise(options.hosts):
        print(f"\nMeans of {few:,} and {many:,} hosts, and their ratio\n{'':<12}{'seconds':>22}{'cpu s':>22}{'MB':>22}")
        for name in runs[False, few][0]:
            pairs = zip(means(few, name), means(many, name), strict=True)
            print(f"{name:<12}" + "".join(f"{a:>9.1f}{b:>7.1f}{b / max(a, _TICK):>5.1f}x" for a, b in pairs))
    for hosts in options.hosts if options.former else ():
        print(f"\nMeans of {hosts:,} hosts\n{'':<50}{'this release':>13}{FORMER_NAME:>10}{'ratio':>8}")
        ours, theirs = ([dict(costs(each, hosts, limit)) for each in runs[former, hosts]] for former in (False, True))
        for name in ours[0]:
            new, old = (fmean(each[name] for each in rounds) for rounds in (ours, theirs))
            print(f"{name:<50}{new:>13,.2f}{old:>10,.2f}{f'{new / old:.2f}' if old > 0 else '-':>8}")


def costs(run: Run, hosts: int, signing_limit: int) -> Iterator[tuple[str, float]]:
    """Return the figures by which releases are compared, each with its name."""
    yield "cold start: seconds", run["cold start"].seconds
    yield "cold start: ms of processor time for a host", 1000 * run["cold start"].cpu / hosts
    if "at rest" in run:
        empty, rest = run["no hosts"], run["at rest"]
        added = {
            name: 1000 * (each.cpu - empty.cpu / empty.seconds * each.seconds) / hosts for name, each in run.items()
        }
        minutes = rest.seconds / 60
        yield "idle host: ms of processor time in a minute", added["at rest"] / minutes
        yield "idle host: bytes in a minute", rest.counts["bytes"] / hosts / minutes
        yield "memory of a server at rest: MB", rest.megabytes
    if "rotation" in run:
        revocation = run["revocation"]
        yield "rotation: seconds", run["rotation"].seconds
        yield "rotation: ms of processor time for a host", added["rotation"]
        yield "revocation: ms of processor time for a host", added["revocation"]
        yield "revocation: the same for the leader's main thread", 1000 * revocation.leader_cpu / hosts
        yield "revocation: bytes for a host", revocation.counts["bytes"] / hosts
        yield "revocation: new connections", revocation.counts["handshakes"]
        yield "revocation: seconds", revocation.seconds
        yield "revocation: times what the signing limit needs", revocation.seconds * signing_limit / hosts
    yield "full garbage collections", sum(each.counts["full gc"] for each in run.values())
    yield "most memory of a server: MB", max(each.megabytes for each in run.values())
