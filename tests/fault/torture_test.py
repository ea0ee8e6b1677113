"""A short run of ``scripts/torture`` with partitions, kills, bad disks and changes of the servers."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.testkit.processes import netns
from tests.testkit.processes.cluster import ROOT
from tests.testkit.seeds import seeded

pytestmark = pytest.mark.story

FAULTS: tuple[str, ...] = (
    "isolate-leader",
    "mute-leader",
    "bridge",
    "deafen-follower",
    "kill-all",
    "full-disk",
    "failing-disk",
)
FAULTS += ("kill-while-adding",)
MULTIPLIER = 2  # no needless elections on a busy machine
PAUSE = 0.2  # seconds between the calls of a client; the machine is busy with other tests


def test_a_tortured_cluster_violates_no_invariant() -> None:
    if (reason := netns.unavailable()) is not None:
        pytest.skip(reason)
    options = ["--netns", "--minutes=5", f"--faults={len(FAULTS)}", *(f"--only={name}" for name in FAULTS)]
    options += [f"--multiplier={MULTIPLIER}", f"--pause={PAUSE}", f"--seed={seeded(7)}"]

    done = subprocess.run(
        [sys.executable, "-m", "scripts.trials.torture", *options],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )

    assert done.returncode == 0, done.stdout + done.stderr
