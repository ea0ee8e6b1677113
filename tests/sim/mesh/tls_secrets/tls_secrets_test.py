"""Pods with Secrets keep their invariants, and the simulator finds planted bugs."""

import pytest

from tests.sim.mesh.plan import Episode, Plan
from tests.sim.mesh.tls_secrets import plan
from tests.sim.mesh.tls_secrets.planted import PLANTED
from tests.sim.mesh.tls_secrets.world import simulate
from tests.testkit.seeds import seeded

# The bug, a run that shows it, and the invariant that it breaks.
FOUND = {
    "a signer sees only the pods behind a Service": (Episode(change=plan.revoke, seconds=0), ("unharmed", "in effect")),
    "a signer reads no key from a Secret": (Episode([plan.keeper_killed], seconds=30), ("kept keys",)),
}


def test_faults_during_changes():
    report = simulate(plan.drawn(seeded(4), 2))

    assert report.violation == ""
    assert report.counts["checked: unharmed"] > 1000


@pytest.mark.story
def test_a_pod_with_a_copy_of_a_secret_without_check():
    episode = Episode([plan.pod_keeps_copy], change=plan.revoke, seconds=300)

    assert simulate(Plan(4, [episode])).violation == ""


@pytest.mark.story
@pytest.mark.parametrize("bug", PLANTED)
def test_a_planted_bug_is_found(bug):
    episode, invariants = FOUND[bug]

    assert simulate(Plan(1, [episode])).violation == ""
    assert simulate(Plan(1, [episode]), PLANTED[bug]).violation.startswith(invariants)
