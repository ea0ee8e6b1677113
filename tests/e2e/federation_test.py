"""The short form of ``scripts/federation``. It runs as a program, because it needs network namespaces of its own."""

import shutil
import subprocess
import sys

import pytest

from tests.testkit.processes import netns
from tests.testkit.processes.cluster import ROOT, dies_with_us

pytestmark = pytest.mark.story


@pytest.mark.skipif(not shutil.which("cc"), reason="needs cc")
def test_two_clusters_keep_talking_through_rotations_a_cut_and_a_revocation_and_refuse_forgeries():
    if (reason := netns.unavailable()) is not None:
        pytest.skip(reason)
    command = dies_with_us([sys.executable, "-m", "scripts.trials.federation", "--short"])

    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)

    assert done.returncode == 0, done.stdout + done.stderr
