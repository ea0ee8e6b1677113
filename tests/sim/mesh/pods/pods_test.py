"""A mesh with pods keeps its invariants, and its simulator finds planted bugs."""

import pytest

from tests.sim.mesh import changes
from tests.sim.mesh.clocks import DAY
from tests.sim.mesh.plan import Episode
from tests.sim.mesh.pods import faults
from tests.sim.mesh.pods.plan import PodPlan, drawn
from tests.sim.mesh.pods.planted import PLANTED
from tests.sim.mesh.pods.world import simulate
from tests.testkit.seeds import seeded


def following(way, change, **episode):
    def followed(world):
        world.operator.follows = way
        change(world)

    return PodPlan(1, [Episode(change=followed, seconds=0, **episode)])


def restarts_at_foreign_servers(world):
    steps = faults.foreign_servers(world)
    next(steps)
    for each in world.kubernetes.signers:
        each.restart()
    yield
    next(steps, None)


def exemptions_for_pods(report):
    return [name for name, count in report.counts.items() if count and name.startswith("exempt") and "pod" in name]


# The bug, a run that shows it, and the invariant that it breaks.
FOUND = {
    "a signer reads one page of pods": (following("restarts", faults.roll_out_and_withdraw), "planned"),
    "pods refresh later than the servers think": (following("waits", changes.withdraw, quiet=14 * DAY), "timely"),
    "a signer stores no memory": (PodPlan(1, [Episode([restarts_at_foreign_servers], seconds=3)]), "published"),
}


def test_weeks_of_faults_and_changes():
    plan = drawn(seeded(4), 2)
    report = simulate(plan)

    assert report.violation == ""
    assert report.counts["checked: pods accepted"] > 1000


@pytest.mark.story
@pytest.mark.parametrize("bug", PLANTED)
def test_a_planted_bug_is_found_and_without_it_no_pod_needs_an_exemption(bug):
    plan, invariant = FOUND[bug]
    report = simulate(plan)

    assert (report.violation, exemptions_for_pods(report)) == ("", [])
    assert simulate(plan, PLANTED[bug]).violation.startswith(f"{invariant}: ")


def test_revoke_waits_for_pods_and_breaks_none():
    report = simulate(following("waits", changes.revoke_service))

    assert (report.violation, exemptions_for_pods(report)) == ("", [])
    assert (report.counts["revoke waits for pods"], report.counts["roots changed by PruneRoots"]) == (1, 1)
