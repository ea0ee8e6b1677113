"""``scripts/sim`` in each of its modes. ``scripts/test stories`` gives these runs new seeds every time."""

import re
import subprocess
import sys

import pytest

from scripts.trials import sim
from tests.testkit.processes.cluster import ROOT, dies_with_us
from tests.testkit.seeds import seeded

OF_CLUSTERS = (
    "--nodes 3",
    "--nodes 5",
    "--restores",
    "--members",
    "--members --restores",
    "--hsm",
    "--hsm --restores",
    "--machines",
    "--machines --restores",
)
OF_MESHES = (
    "--mesh",
    "--mesh --hsm",
    "--mesh --pods",
    "--mesh --pods --hsm",
    "--mesh --tls-secrets",
    "--mesh --partners",
    "--mesh --partners --hsm",
    "--mesh --post-quantum",
)
SEEDS = {**dict.fromkeys(OF_CLUSTERS, 4), **dict.fromkeys(OF_MESHES, 2), "--years 10": 1}  # in each run


@pytest.mark.story
@pytest.mark.parametrize("mode", SEEDS)
def test_new_seeds_break_no_invariant(mode, capsys):
    first = seeded(1000 + 10 * list(SEEDS).index(mode))
    arguments = f"{mode} --seeds {first}-{first + SEEDS[mode] - 1}"
    with capsys.disabled():
        sys.stdout.write(f"\nscripts/sim {arguments} ")
    command = dies_with_us([sys.executable, "-m", sim.__name__, *arguments.split()])

    done = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)

    assert done.returncode == 0, f"scripts/sim {arguments}\n{done.stdout}"
    assert len(re.findall(r"^seed \d+: ", done.stdout, re.MULTILINE)) == SEEDS[mode]


@pytest.mark.quick
def test_no_mode_is_left_out():
    flags = set(re.findall(r"--[a-z-]+", sim.__doc__)) - {"--seed", "--seeds", "--plant", "--trace", "--twice"}

    assert flags == set(re.findall(r"--[a-z-]+", " ".join(SEEDS)))
