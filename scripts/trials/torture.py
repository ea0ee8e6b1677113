"""Torture a real cluster under load and check the answers to its clients. Run it as scripts/torture.

Faults follow each other: SIGKILL of one, two or all servers, SIGSTOP, failing and slow disks. --netns (root) adds partitions
and full disks, in namespaces that this program creates for itself. Between them, servers are added, removed and replaced,
also in the middle of a fault. Three to five servers run, and names are used again at other ports.

After each fault every server must list exactly the members. A removed server must end by itself and refuse to start again.

At the end the history of the configuration must be linearizable, the invariants of a cluster must hold, and every server must
have booked every received certificate. Exit code 0: all of this is true.
"""

from __future__ import annotations

import argparse
import math
import random
import signal
import statistics
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from tests.testkit.processes import netns
from tests.testkit.processes.bad_disk import control_disks
from tests.testkit.processes.cluster import Cluster
from tests.testkit.trials.torture_faults import FAULTS, NAMES, NAMESPACE_FAULTS, Fault, Scene
from tests.testkit.trials.torture_load import CONNECT, TortureLoad
from tests.testkit.trials.torture_verdict import judge

TERMINATED = 143  # exit code after SIGTERM
UNAVAILABLE = 77  # exit code without namespaces
SMALL_MIB = 48  # size of the disk that a fault fills


@dataclass(slots=True)
class Outcome:
    """Completed faults and violated invariants."""

    faults: Counter[str] = field(default_factory=Counter)
    violations: list[str] = field(default_factory=list)


def parse() -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(prog="scripts/torture", description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--nodes", type=int, choices=(3, 5), default=3, help="servers at the start (default 3)")
    parser.add_argument("--minutes", type=float, default=5.0, help="duration of the faults (default 5)")
    parser.add_argument("--faults", type=int, default=math.inf, help="stop after this number of faults")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))  # noqa: S311
    parser.add_argument("--netns", action="store_true", help="add partitions and a full disk; needs root")
    parser.add_argument(
        "--only", choices=[*FAULTS, *NAMESPACE_FAULTS], action="append", metavar="FAULT", help="repeatable; default all"
    )
    parser.add_argument("--multiplier", type=int, default=1, help="raft_multiplier of the servers (default 1)")
    parser.add_argument(
        "--pause", type=float, default=0.1, help="mean seconds between requests of a client (default 0.1)"
    )
    return parser.parse_args()


def main() -> int:
    """Create the namespaces, torture the cluster, print the result."""
    options = parse()
    if options.netns:
        if (reason := netns.unavailable()) is not None:
            print(f"torture: {reason}")
            return UNAVAILABLE
        netns.reexecute()
    faults = {**FAULTS, **(NAMESPACE_FAULTS if options.netns else {})}
    faults = {name: fault for name, fault in faults.items() if name in (options.only or faults)}
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(TERMINATED))  # removes the directory, too
    with stage(options) as scene:
        outcome = torture(scene, faults, minutes=options.minutes, faults_max=options.faults)
        outcome.violations += judge(scene.cluster, scene.load)
        report(scene, outcome, seed=options.seed)
    return 1 if outcome.violations else 0


@contextmanager
def stage(options: argparse.Namespace) -> Iterator[Scene]:
    """Run a cluster under load in a temporary directory."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="caserver-torture-")))
        networks = stack.enter_context(netns.Networks(len(NAMES))) if options.netns else None
        cluster = Cluster(
            directory,
            NAMES[: options.nodes],
            addresses=[networks.address(number) for number in networks.numbers[: options.nodes]] if networks else (),
            settings={
                "performance": {"raft_multiplier": options.multiplier},
                "http_config": {"allow_insecure_http": True},
            },
            connect=CONNECT,
        )
        control_disks(cluster)
        small = cluster.nodes[-1]
        if networks is not None:
            for number, node in enumerate(cluster, start=1):
                node.prefix = networks.prefix(number)
            netns.mount_small(small.data_dir, mebibytes=SMALL_MIB)
            stack.callback(netns.unmount_small, small.data_dir)
        stack.enter_context(cluster)
        cluster.start_ready()
        load = stack.enter_context(TortureLoad(cluster.nodes, seed=options.seed, pause=options.pause))
        yield Scene(cluster, load, random.Random(options.seed), networks, small.name)  # noqa: S311


def torture(scene: Scene, faults: Mapping[str, Fault], *, minutes: float, faults_max: float) -> Outcome:
    """Cause one fault after another. Stop early when the cluster does not recover."""
    outcome = Outcome()
    end = time.monotonic() + 60 * minutes
    deck: list[str] = []
    while time.monotonic() < end and outcome.faults.total() < faults_max:
        if not deck:  # each fault once before any is repeated
            deck = list(faults)
            scene.chance.shuffle(deck)
        name = deck.pop()
        began = time.monotonic()
        try:
            faults[name](scene)
            scene.cluster.wait_listed()
        except AssertionError as exc:
            outcome.violations.append(f"after {name}: {exc}\n{scene.cluster.logs()}")
            break
        outcome.faults[name] += 1
        print(f"{name:<18}{time.monotonic() - began:6.1f} s", flush=True)
        scene.hold(0.1, 0.5)
    return outcome


def report(scene: Scene, outcome: Outcome, *, seed: int) -> None:
    """Print the result."""
    records, times = scene.load.records, scene.write_again
    unexpected = Counter(f"{each.call}: {each.reason}" for each in records.errors if not each.excused)
    lines = {
        "seed": seed,
        "faults": ", ".join(f"{name} {count}" for name, count in sorted(outcome.faults.items())),
        "calls": ", ".join(f"{name} {count}" for name, count in sorted(records.calls.items())),
        "servers at the end": ", ".join(sorted(node.name for node in scene.cluster)),
        "certificates": len(records.leaves),
        "write after SIGKILL": f"median {statistics.median(times):.2f} s, maximum {max(times):.2f} s" if times else "-",
        "errors during faults": len(records.errors) - unexpected.total(),
        "other errors": unexpected.total(),
        "violations": len(outcome.violations),
    }
    print()
    for name, value in lines.items():
        print(f"{name:<22}{value}")
    for text, count in unexpected.most_common(8):
        print(f"{count:>8} x {text}")
    for text in outcome.violations:
        print(f"VIOLATION: {text}")


if __name__ == "__main__":
    sys.exit(main())
