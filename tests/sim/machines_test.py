"""Simulated clusters in which machines join with JWTs."""

from collections import Counter

import pytest

from tests.sim.planted import PLANTED_IN_MACHINES
from tests.sim.world import simulate
from tests.testkit.seeds import seeded


def run(seed, **more):
    return simulate(seed, steps=120, machines=True, restores=True, **more)


def test_no_copied_jwt_takes_a_host_and_no_barred_machine_gets_in():
    counts = Counter()
    for report in map(run, map(seeded, range(1, 11))):
        assert report.violation is None, f"{report.verdict}; repeat with {report.command}"
        counts.update(report.counts)

    assert all(counts[each] for each in ("bars seen", "tokens of machines", "leaves of machines", "restore answered"))


@pytest.mark.story
@pytest.mark.parametrize("bug", PLANTED_IN_MACHINES)
def test_a_planted_bug_is_found(bug):
    assert any("barred machine" in (run(seed, parts=PLANTED_IN_MACHINES[bug]).violation or "") for seed in range(1, 40))
