"""Two meshes that federate keep their invariants, and their simulator finds planted bugs."""

import sys
from dataclasses import replace

import pytest

from tests.sim.mesh import changes
from tests.sim.mesh.clocks import DAY
from tests.sim.mesh.partners import link, operator
from tests.sim.mesh.partners.plan import Plans, drawn
from tests.sim.mesh.partners.planted import PLANTED
from tests.sim.mesh.partners.world import simulate
from tests.sim.mesh.plan import Episode, Plan
from tests.testkit.seeds import seeded


def story(*pairs):
    """Return the plans for pairs of episodes or changes, east first."""
    sides = (
        [each if isinstance(each, Episode) else Episode(change=each, seconds=0) for each in side]
        for side in zip(*pairs, strict=True)
    )
    return Plans(*(Plan(seed, episodes) for seed, episodes in enumerate(sides)))


def new_cluster(backup):
    def from_one_backup(world):
        world.operator.backups = [world.operator.backups[backup]]
        changes.restore_into_new_cluster(world)

    return from_one_backup


REMOVAL = (operator.remove_partner, None), (new_cluster(0), None)
# The bug, a run that shows it, and the invariant that it breaks.
FOUND = {
    "agents keep the roots of a partner": (story((changes.withdraw_at_once, None)), "partner withdrawn"),
    "agents forget the removal of a partner": (story(*REMOVAL), "removed"),
    "agents keep JWT keys": (story((changes.withdraw_at_once, None)), "ended"),
}


def test_a_seed_keeps_the_invariants_and_always_gives_the_same_trace():
    plans = Plans(
        *(replace(each, episodes=[replace(each.episodes[0], seconds=3, quiet=0)]) for each in drawn(seeded(1)))
    )
    first, second = simulate(plans), simulate(plans)

    assert (first.violation, first.trace) == ("", second.trace)


def test_the_trace_names_the_side_that_prints_and_omits_the_temporary_directory():
    def warn(world):
        sys.stderr.write(f"see {world.directory}/own and {world.other.directory}/other\n")

    trace = simulate(story((None, warn))).trace

    assert any(line.endswith(" west: see /west/own and /east/other\n") for line in trace)


def test_partners_stay_together_through_a_cut_link_and_changes_on_both_sides():
    cut = Episode([link.both_links_cut], changes.rotate, seconds=5 * DAY, quiet=3 * DAY)
    report = simulate(story((cut, changes.rotate), (changes.revoke_service_without_force, operator.change_secret)))

    assert (report.violation, report.counts["change refused or unanswered"]) == ("", 0)
    for invariant in ("partner accepted", "partner withdrawn", "named", "token", "sequence", "confirmed", "reported"):
        assert report.counts[f"checked: {invariant}"]
    assert not report.counts["exempt: no fetch since an abrupt change of the partner"]


def test_new_clusters_on_both_sides_bring_back_no_withdrawn_root():
    east = None, None, new_cluster(1)
    west = changes.rotate, changes.withdraw_at_once, new_cluster(0)

    assert simulate(story(*zip(east, west, strict=True))).violation == ""


def test_the_advice_repairs_a_partner_that_has_missed_a_change_of_the_secret():
    report = simulate(story((None, operator.change_secret_with_force), (new_cluster(0), None)))

    assert (report.violation, report.counts["the health of the cluster advises -replace"]) == ("", 1)


@pytest.mark.story
@pytest.mark.parametrize("bug", PLANTED)
def test_a_planted_bug_is_found(bug):
    plans, invariant = FOUND[bug]

    assert simulate(plans, PLANTED[bug]).violation.startswith(f"{invariant}: ")
