"""Runs the simulator with the CA key in an HSM, and against planted bugs."""

from __future__ import annotations

from collections import Counter

import pytest

from tests.sim.planted import PLANTED_IN_HSM
from tests.sim.world import simulate
from tests.testkit.seeds import seeded

STEPS = 50
SEEDS_PER_BUG = 20  # the first few usually find it
FOUND = {
    "a cleanup that destroys the former key": "which the token lacks",
    "a cleanup that destroys no key": "is forgotten in the token",
    "a cleanup that destroys an inherited key": "which a copy needs",
    "a leader that stays without its device": "for a leader that can sign",
}


def test_faults_of_servers_and_devices_break_no_invariant():
    counts = Counter[str]()
    for seed in range(1, 5):
        report = simulate(seeded(seed), steps=STEPS, hsm=True, restores=seed % 2 == 0, members=seed == 4)
        assert report.violation is None, f"{report.verdict}; repeat with {report.command}"
        counts.update(report.counts)

    assert all(counts[event] for event in ("key made", "key destroyed", "end without a device"))


def test_runs_are_repeatable():
    first, second = (simulate(seeded(1), steps=20, hsm=True, restores=True) for _ in range(2))

    assert first.trace == second.trace


@pytest.mark.story
@pytest.mark.parametrize("bug", PLANTED_IN_HSM)
def test_a_planted_bug_is_found(bug: str):
    options = {"steps": STEPS, "restores": True} if "inherited" in bug else {"steps": 30}
    reports = (simulate(seed, parts=PLANTED_IN_HSM[bug], hsm=True, **options) for seed in range(1, SEEDS_PER_BUG + 1))

    assert FOUND[bug] in next((each.violation for each in reports if each.violation), "")
