"""Pauses while a cluster grows from one to five servers, and shrinks to three others.

Clients request 100 new leaves each second from all members in turn, without waiting for answers. Others sign CSRs, and change
and read the configuration. A server is a member from the end of add-peer to the start of remove-peer.

The pause of a step is its slowest leaf, or the longest time without any leaf if that is longer. Each step includes the
seconds after it. Afterwards the answers are checked as in scripts/torture.
"""

from __future__ import annotations

import argparse
import itertools
import tempfile
import time
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path

from tests.testkit.processes.changing import replace_all, steady_load
from tests.testkit.processes.cluster import Cluster
from tests.testkit.trials.torture_load import CONNECT, Timed
from tests.testkit.trials.torture_verdict import judge

SETTINGS = {"performance": {"raft_multiplier": 3}}  # the default of a server


def longest_pause(leaves: Sequence[Timed], began: float, ended: float) -> float:
    """Return the seconds of the longest wait that began in this period; ``leaves`` are in the order of their arrival."""
    gaps = [(one.ended, following.ended) for one, following in itertools.pairwise(leaves)]
    waits = [*gaps, *((each.began, each.ended) for each in leaves)]
    return max((end - start for start, end in waits if began <= start < ended), default=ended - began)


def run(options: argparse.Namespace) -> None:
    """Replace all servers, and print the pauses."""
    steps: dict[str, list[tuple[float, float]]] = defaultdict(list)
    with (
        tempfile.TemporaryDirectory(prefix="caserver-bench-") as directory,
        Cluster(Path(directory), ["n1"], connect=CONNECT, settings=SETTINGS, grows=True) as cluster,
        steady_load(cluster.start_ready()) as load,
    ):
        first = began = time.monotonic()
        for kind in itertools.chain(["no change"], replace_all(cluster, load)):
            time.sleep(options.seconds)
            steps[kind].append((began, began := time.monotonic()))
        violations = judge(cluster, load)
    records = load.records
    print(f"{'step':<20}{'count':>6}{'longest pause':>16}")
    for kind, periods in steps.items():
        pause = max(longest_pause(records.timed, *period) for period in periods)
        print(f"{kind:<20}{len(periods):>6}{pause * 1e3:>13.0f} ms")
    failed = [f"{each.call}: {each.reason}" for each in records.errors if not each.excused]
    print(f"{records.calls['leaf'] / (began - first):.0f} new leaves/s, {records.calls.total()} requests in all")
    print(f"failed requests: {len(failed)} at members, {len(records.errors) - len(failed)} at removed servers")
    if failed or violations:
        raise SystemExit("\n".join(f"bench: {each}" for each in [*failed[:8], *violations]))
