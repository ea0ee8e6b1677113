"""A mesh keeps its invariants on the way to ML-DSA and back, and its simulator finds planted bugs."""

from dataclasses import replace

import pytest

from tests.sim.mesh.plan import Episode
from tests.sim.mesh.post_quantum.operator import mldsa_leaves
from tests.sim.mesh.post_quantum.plan import MLDSAPlan, drawn
from tests.sim.mesh.post_quantum.planted import PLANTED
from tests.sim.mesh.post_quantum.services import Library
from tests.sim.mesh.post_quantum.world import simulate
from tests.testkit.seeds import seeded

FOUND = {"a trial does not wait for the refusal": "unannounced", "agents ignore the granted key type": "granted"}


def test_a_seed_keeps_the_invariants_and_always_gives_the_same_trace():
    plan = drawn(seeded(1), 2)
    short = replace(plan, episodes=[replace(each, seconds=min(each.seconds, 35), quiet=0) for each in plan.episodes])
    first, second = simulate(short), simulate(short)

    assert (first.violation, first.trace) == ("", second.trace)
    assert first.counts["checked: unannounced"] > 0


@pytest.mark.story
@pytest.mark.parametrize("bug", PLANTED)
def test_a_planted_bug_is_found(bug):
    plan = MLDSAPlan(1, [Episode(change=mldsa_leaves, seconds=0)], libraries={"web": Library.BOASTING})

    assert simulate(plan, PLANTED[bug]).violation.startswith(f"{FOUND[bug]}: ")
