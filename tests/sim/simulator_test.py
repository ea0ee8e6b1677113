"""Runs the simulator with a few dozen seeds, some of them twice, and against planted bugs."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.sim.planted import DEFECTS, ENDS, PLANTED, PLANTED_IN_CHANGES
from tests.sim.world import Report, simulate
from tests.testkit.seeds import seeded

ROOT = Path(__file__).resolve().parents[2]
STEPS = 60  # in the default tiers; scripts/sim runs longer ones
SEEDS = range(1, 25)
SEEDS_PER_BUG = 150  # the first few usually find it; a change of the product changes the runs of all seeds
SEEDS_PER_BUG_IN_CHANGES = 40  # about one run in six finds the rarest
# Seeds that found a rare bug lately. They are tried first; an outdated one only costs its run.
LUCKY = {
    "a barrier without a quorum": 8,
    "a leader that counts answers of an earlier term": 6,
    "removal without a look at the others": 15,
}


def seeds_for(bug: str, count: int) -> list[int]:
    return sorted(range(1, count + 1), key=lambda seed: seed != LUCKY.get(bug))


def nodes_for(seed: int) -> int:
    return 5 if seed % 3 == 0 else 3


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("seed", SEEDS)
def test_faults_break_no_invariant_and_runs_are_repeatable(seed: int):
    first = simulate(seeded(seed), steps=STEPS, nodes=nodes_for(seed))

    assert first.violation is None, f"{first.verdict}; repeat with {first.command}"
    assert first.counts["leaves received"] > 0
    if seed % 4 == 0:  # with three and with five servers
        second = simulate(seeded(seed), steps=STEPS, nodes=nodes_for(seed))
        assert (first.trace, first.lines) == (second.trace, second.lines)


def test_restores_break_no_invariant():
    restores = 0
    for seed in range(1, 5):
        report = simulate(seeded(seed), steps=STEPS, nodes=nodes_for(seed), restores=True)
        assert report.violation is None, f"{report.verdict}; repeat with {report.command}"
        restores += report.counts.get("restore answered", 0)  # a single run may have none

    assert restores > 0


@pytest.mark.parametrize("seed", range(1, 7))
def test_changes_of_the_servers_break_no_invariant(seed: int):
    first = simulate(seeded(seed), steps=STEPS, restores=True, members=True)

    assert first.violation is None, f"{first.verdict}; repeat with {first.command}"
    if seed == 1:
        assert first.trace == simulate(seeded(seed), steps=STEPS, restores=True, members=True).trace


@pytest.mark.story
@pytest.mark.parametrize("bug", PLANTED_IN_CHANGES)
def test_a_planted_bug_in_changes_of_the_servers_is_found(bug: str):
    seeds = seeds_for(bug, SEEDS_PER_BUG_IN_CHANGES)

    assert any(simulate(seed, steps=STEPS, parts=PLANTED_IN_CHANGES[bug], members=True).violation for seed in seeds)


def find(bug: str) -> Report | None:
    for seed in seeds_for(bug, SEEDS_PER_BUG):
        report = simulate(seed, steps=STEPS, nodes=5 if seed % 2 else 3, parts=PLANTED[bug])
        if report.violation:
            return report
    return None


@pytest.mark.story
@pytest.mark.parametrize("bug", PLANTED)
def test_a_planted_bug_is_found(bug: str):
    report = find(bug)

    assert report is not None, f"{SEEDS_PER_BUG} seeds did not find {bug}"


def test_a_failing_seed_fails_identically_every_time():
    parts = PLANTED["a leader that signs before the commit"]
    first, second = (simulate(1, nodes=5, parts=parts) for _ in range(2))

    assert first.violation
    assert (first.violation, first.step, first.trace) == (second.violation, second.step, second.trace)


@pytest.mark.parametrize("place", DEFECTS)
def test_an_unexpected_exception_anywhere_fails_the_run(place: str):
    first, second = (simulate(1, steps=20, parts=DEFECTS[place]) for _ in range(2))

    assert first.violation is not None
    assert "LookupError: planted" in first.violation
    assert 'planted.py", line' in first.traceback
    assert (first.violation, first.traceback, first.trace) == (second.violation, second.traceback, second.trace)


def test_background_work_that_ends_fails_the_run():
    report = simulate(1, steps=20, parts=ENDS)

    assert report.violation == "the part of n1 ended: without an error"


def test_the_script_repeats_the_run_of_a_test(tmp_path: Path):
    trace = tmp_path / "trace"
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    environment.pop("PYTHONHASHSEED", None)
    shown = subprocess.run(
        [sys.executable, "-m", "scripts.trials.sim", "--seed", "3", "--steps", "30", "--trace", str(trace)],
        cwd=ROOT,
        env=environment,
        check=True,
        capture_output=True,
        text=True,
    ).stdout
    report = simulate(3, steps=30, keep_trace=True)

    found = re.search(r"trace ([0-9a-f]+)", shown)
    assert found is not None
    assert report.trace.startswith(found[1])
    assert trace.read_text() == "".join(report.kept)
