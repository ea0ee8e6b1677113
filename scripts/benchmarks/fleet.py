"""A fleet of hosts over HTTPS: they join and get their first leaf, wait, and go through a rotation and a revocation.

Three durable servers with ACLs and audit trails, and the settings that sizing.md gives for 10,000 services. All sizes get
the same settings and the same number of processes for their hosts, so that they can be compared. Each simulated host has
its own address, join token, token and service. The run fails if a host gets no leaf; a sample of the leaves is verified.
The key exchange of TLS uses P-256, whatever this machine prefers.

A host starts when an earlier one has its leaf, as in a rollout. If thousands start together (--at-once) or renew together
(--window 0), the simulated hosts may be too slow for their own timeouts; the output says so. --one-core makes the servers
the slower side.

A revocation lasts until the command has ended and each host has the trust bundle without the old roots.

"cpu" is the processor time of all servers, "hosts cpu" that of the simulated hosts on the same machine, and "MB" the peak
memory of the largest server. Each limit under "at least" is the time that this limit alone would need. A ratio of seconds
shows the growth of the cost only if the processor limits both sizes.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import json
import math
import multiprocessing
import os
import re
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from multiprocessing.connection import Connection
from operator import attrgetter
from pathlib import Path
from statistics import fmean

from cryptography.hazmat.primitives.asymmetric import ec

from caserver.net.descriptors import raise_limit
from caserver.pki.csr import make_csr
from caserver.pki.host_proof import make_proof
from caserver.pki.spiffe import ServiceID
from scripts.benchmarks.commit import processor_seconds, with_children
from scripts.benchmarks.fleet_connection import Address
from scripts.benchmarks.fleet_host import Host, Shared
from scripts.benchmarks.flood import SIGN
from scripts.benchmarks.targets import ROOTS, check_certificates
from scripts.benchmarks.wrk import Failed
from tests.testkit.processes.cluster import ACL_SETTINGS, LOOPBACK, MANAGEMENT, Cluster, Node, free_ports

SETTINGS = {"csr_max_per_second": 350, "http_max_blocked_queries": 12000, "leaf_cache_max": 20000}
SETTINGS |= {"http_unauthenticated_per_second": 500}
PER_PROCESS = 5000  # hosts of the largest size; each has one connection, and up to six after a failure
SAMPLE = 50  # leaves of each process and phase
PHASE_MAX = 900.0  # seconds
CORES = sorted(os.sched_getaffinity(0))
_TICK = 0.01  # seconds; the least processor time that can be measured
Common = tuple[list[Address], str, float, int]  # servers, trust domain, --window and --at-once


@dataclass(frozen=True, slots=True)
class Phase:
    """The cost of one phase."""

    seconds: float
    cpu: float
    hosts_cpu: float
    megabytes: float
    counts: Counter[str]
    failures: Counter[str]


async def collect(received: asyncio.Queue[tuple[str, bytes]], count: int, shared: Shared) -> list[tuple[str, bytes]]:
    """Wait for ``count`` leaves, and return a sample of them."""
    leaves = list[tuple[str, bytes]]()
    try:
        async with asyncio.timeout(PHASE_MAX):
            while len(leaves) < count:
                leaves.append(await received.get())
    except TimeoutError:
        missing = f"{count - len(leaves)} of {count} hosts have no leaf after {PHASE_MAX:g} s"
        raise Failed(f"{missing}: {dict(shared.failures)}") from None
    return leaves[:: 1 + count // SAMPLE]


def simulate(pipe: Connection, common: Common, join_tokens: dict[int, str], share: float) -> None:
    """Run some hosts in this process. The parent says whether to wait for leaves, and gets them with the counts."""
    raise_limit()
    shared = Shared(*common[:3], asyncio.Semaphore(math.ceil(common[3] * share)))
    hosts = [Host(shared, *each) for each in join_tokens.items()]

    async def serve() -> None:
        received = asyncio.Queue[tuple[str, bytes]]()
        if parent := multiprocessing.parent_process():
            asyncio.get_running_loop().add_reader(parent.sentinel, os._exit, 1)  # the benchmark was killed
        async with asyncio.TaskGroup() as group:
            group.create_task(shared.sockets.run(shared.failures))
            for host in hosts:
                group.create_task(host.run(received))
            while True:
                count = len(hosts) if await asyncio.to_thread(pipe.recv) else 0
                pipe.send((await collect(received, count, shared), shared.counts, shared.failures))
                shared.counts.clear()
                shared.failures.clear()

    gc.disable()  # real hosts do not share a heap, whose collections take longer with each of them
    pipe.send(None)
    pipe.recv()  # the start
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
        self._leader = cluster.leader()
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

    def start(self) -> None:
        """Start all hosts."""
        for pipe in self._pipes:
            pipe.send(None)

    def measure(self, begin: Callable[[], object], *, new_leaves: bool) -> Phase:
        """Call ``begin``, and wait until each host has a new leaf of the active root, if it needs one."""
        began, cpu, hosts_cpu = time.monotonic(), processor_seconds(self._servers), processor_seconds(self._pids)
        begin()
        for pipe in self._pipes:
            pipe.send(new_leaves)
        leaves, counts, failures = [], Counter[str](), Counter[str]()
        for pipe in self._pipes:
            if isinstance(report := pipe.recv(), Failed):
                raise report
            leaves += report[0]
            counts += report[1]
            failures += report[2]
        cpu, hosts_cpu = processor_seconds(self._servers) - cpu, processor_seconds(self._pids) - hosts_cpu
        megabytes = max(sum(map(peak, with_children([each]))) for each in self._servers)
        phase = Phase(time.monotonic() - began, cpu, hosts_cpu, megabytes, counts, failures)
        active = {
            each["RootCert"] for each in self._leader.get(ROOTS, token=MANAGEMENT).json()["Roots"] if each["Active"]
        }
        check_certificates([(pem, {key}) for pem, key in leaves], active)
        return phase


def peak(pid: int) -> float:
    """Return the most memory that a process has had since the last call, in MB."""
    kibibytes = int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[0])
    Path(f"/proc/{pid}/clear_refs").write_text("5")
    return kibibytes * 1024 / 1e6


@contextmanager
def servers(changed: dict[str, int], ports: Sequence[int]) -> Iterator[Cluster]:
    """Start three servers like those of ``caserver init``, with HTTPS at the ports."""
    limits = {name: value for name, value in changed.items() if not name.startswith("csr_")}
    ca_config = {name: value for name, value in changed.items() if name not in limits}
    settings = {"acl": ACL_SETTINGS, "tls": {"auto": True}, "limits": limits, "performance": {}}
    with (
        tempfile.TemporaryDirectory(prefix="caserver-bench-") as directory,
        Cluster(Path(directory), settings=settings, connect={"ca_config": ca_config}) as cluster,
    ):
        for node, port in zip(cluster, ports, strict=True):
            node.extra = ["-hcl", f'ports {{ https = {port} }} audit {{ file = "{directory}/{node.name}-audit.log" }}']
        yield cluster.start_ready()


def join_tokens(leader: Node, hosts: int) -> list[str]:
    """Create a join token for each host."""

    def create(number: int) -> str:
        body = json.dumps({"Services": [f"service-{number}"]})
        return str(leader.put("/v1/acl/join-token", body, token=MANAGEMENT).json()["JoinToken"])

    with ThreadPoolExecutor(16) as pool:
        return list(pool.map(create, range(hosts)))


def stolen_host(leader: Node) -> str:
    """Let a further host join and get a leaf; return its ID."""
    host = leader.put("/v1/acl/join-token", {"Services": ["stolen"]}, token=MANAGEMENT).json()
    key, domain = ec.generate_private_key(ec.SECP256R1()), leader.get(ROOTS).json()["TrustDomain"]
    proof = {"Proof": make_proof(key, int(time.time())), "JoinToken": host["JoinToken"]}
    token = leader.request("POST", "/v1/acl/join", proof).json()["SecretID"]
    leader.put(SIGN, {"CSR": make_csr(key, ServiceID(domain, "dc1", "stolen").uri)}, token=token).json()
    return str(host["ID"])


def revoke(leader: Node, host_id: str) -> None:
    """Run the command that an operator would."""
    command = [sys.executable, "-m", "caserver", "connect", "ca", "revoke", f"-host={host_id}"]
    environ = {**os.environ, "CONSUL_HTTP_ADDR": leader.url, "CONSUL_HTTP_TOKEN": MANAGEMENT}
    done = subprocess.run(command, env=environ, capture_output=True, text=True, timeout=PHASE_MAX, check=False)
    if done.returncode:
        raise Failed(f"the revocation did not finish: {done.stdout}{done.stderr}")


def measure(hosts: int, options: argparse.Namespace) -> dict[str, Phase]:
    """Measure a fleet of one size, and print each phase."""
    settings, ports, phases = SETTINGS | dict(options.set), free_ports(3), dict[str, Phase]()
    print(f"\n{hosts:,} hosts; {', '.join(f'{a} = {b}' for a, b in settings.items())}")
    print(
        f"{'':<12}{'seconds':>9}{'cpu s':>8}{'cores':>7}{'hosts cpu s':>13}{'MB':>6}{'requests':>10}{'handshakes':>12}"
    )

    def show(name: str, phase: Phase, window: float = 0.0) -> None:
        phases[name] = phase
        print(
            f"{name:<12}{phase.seconds:>9.1f}{phase.cpu:>8.1f}{phase.cpu / phase.seconds:>7.2f}{phase.hosts_cpu:>13.1f}"
            f"{phase.megabytes:>6.0f}{phase.counts['requests']:>10,}{phase.counts['handshakes']:>12,}"
        )
        rates = settings["csr_max_per_second"], len(ports) * settings["http_unauthenticated_per_second"]
        bounds = {
            "processor": phase.cpu if options.one_core else (phase.cpu + phase.hosts_cpu) / len(CORES),
            "CSRMaxPerSecond": rates[0] and hosts / rates[0],
            "unauthenticated requests": rates[1] and phase.counts["unauthenticated"] / rates[1],
            "reissue window": window,
        }
        if name != "at rest":
            largest = sorted(bounds.items(), key=lambda each: -each[1])
            print(f"    at least: {', '.join(f'{limit} {seconds:.0f} s' for limit, seconds in largest if seconds)}")
        for failure, count in phase.failures.most_common():
            print(f"    {count:,} x {failure}")

    if options.one_core:
        os.sched_setaffinity(0, CORES[:1])  # processes inherit it
    with servers(settings, ports) as cluster, ExitStack() as stack:
        if options.one_core:
            os.sched_setaffinity(0, CORES[1:] or CORES)
        leader = cluster.leader()
        addresses, trust_domain = [(LOOPBACK, port) for port in ports], leader.get(ROOTS).json()["TrustDomain"]
        common = addresses, trust_domain, options.window, options.at_once
        fleet = Fleet(cluster, common, join_tokens(leader, hosts), math.ceil(max(options.hosts) / PER_PROCESS), stack)
        show("cold start", fleet.measure(fleet.start, new_leaves=True))
        if options.cold_only:
            return phases
        show("at rest", fleet.measure(lambda: time.sleep(options.seconds), new_leaves=False))
        window = min(float(leader.get(ROOTS).headers["x-caserver-reissue-window"]), options.window)
        rotated = fleet.measure(lambda: leader.put("/v1/connect/ca/rotate", token=MANAGEMENT).json(), new_leaves=True)
        show("rotation", rotated, window)
        show("revocation", fleet.measure(partial(revoke, leader, stolen_host(leader)), new_leaves=True), window)
        print(f"    {phases['revocation'].seconds / rotated.seconds:.2f} times the rotation")
    return phases


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the options of this benchmark."""

    def setting(text: str) -> tuple[str, int]:
        name, value = text.split("=")
        return name, int(value)

    parser.add_argument("--hosts", type=int, nargs="+", default=[1000, 10_000], metavar="N", help="default 1000 10000")
    parser.add_argument("--at-once", type=int, default=100, metavar="N", help="hosts that start together (default 100)")
    parser.add_argument("--rounds", type=int, default=1, metavar="N", help="measure the sizes in turn N times")
    parser.add_argument("--cold-only", action="store_true", help="measure only the cold start")
    parser.add_argument("--one-core", action="store_true", help="give the three servers one core, the hosts the others")
    usage = "renew within this many seconds after the rotation; by default the servers decide"
    parser.add_argument("--window", type=float, default=float("inf"), help=usage)
    usage = "change csr_max_per_second or a key of limits; repeatable"
    parser.add_argument("--set", type=setting, action="append", default=[], metavar="KEY=N", help=usage)


def run(options: argparse.Namespace) -> None:
    """Measure each size, and print how the mean cost grows."""
    try:
        rounds = [{hosts: measure(hosts, options) for hosts in options.hosts} for _ in range(max(1, options.rounds))]
    except Failed as exc:
        raise SystemExit(f"bench: {exc}") from None

    def means(hosts: int, name: str) -> list[float]:
        phases = [each[hosts][name] for each in rounds]
        return [fmean(map(attrgetter(cost), phases)) for cost in ("seconds", "cpu", "megabytes")]

    for few, many in pairwise(rounds[0]):
        print(f"\nMeans of {few:,} and {many:,} hosts, and their ratio\n{'':<12}{'seconds':>22}{'cpu s':>22}{'MB':>22}")
        for name in rounds[0][few]:
            pairs = zip(means(few, name), means(many, name), strict=True)
            print(f"{name:<12}" + "".join(f"{a:>9.1f}{b:>7.1f}{b / max(a, _TICK):>5.1f}x" for a, b in pairs))
