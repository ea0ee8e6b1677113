"""The mesh keeps its invariants, and its simulator finds planted bugs."""

from collections import Counter
from functools import cache

import pytest

from tests.sim.mesh import changes, faults
from tests.sim.mesh.clocks import DAY, YEAR
from tests.sim.mesh.plan import Episode, Plan, drawn
from tests.sim.mesh.planted import OF_REVOKE, PLANTED
from tests.sim.mesh.world import simulate
from tests.testkit.seeds import seeded


def follower_ahead(world):
    """Each follower in turn, so that it is the server of some agent."""
    for server in [each for each in world.cluster.linked if each is not world.cluster.leader]:
        for error, seconds in ((10 * DAY, 35), (0, 30)):
            server.clock.set(error)
            world.cluster.refresh()
            world.pass_time(seconds)
    yield


def servers_a_year_ahead(world):
    return faults.wrong_clocks(world, world.cluster.linked, YEAR)


ROTATION = Plan(3, [Episode(change=changes.rotate, seconds=0, quiet=14 * DAY)])
WITHDRAWAL = Plan(1, [Episode(change=each, seconds=0) for each in (changes.withdraw, changes.restore_into_new_cluster)])
FUTURE = Plan(1, [Episode([servers_a_year_ahead], seconds=80)], rotation_days=30)
COPIES = [Episode(change=each, seconds=0) for each in (changes.delete_and_join_again, changes.clone)]
GRANTS = (changes.renew_service, changes.grant_names, changes.change_subject, changes.change_subject, changes.restore)
# The bug, a run that shows it, and the invariant that it breaks.
FOUND = {
    "a plan by a wrong clock stays": (Plan(1, [Episode([follower_ahead], seconds=0, quiet=4 * DAY)]), "recovered"),
    "a leaf from the future is used": (FUTURE, "traded"),
    "a join keeps the key": (Plan(1, COPIES, level=2), "given"),
    "the old root goes on day six": (ROTATION, "accepted"),
    "agents keep whole chains": (WITHDRAWAL, "accepted"),
    "agents forget withdrawals": (WITHDRAWAL, "withdrawn"),
    "agents ignore grants": (Plan(1, [Episode(change=each, seconds=0) for each in GRANTS]), "granted"),
}


@cache
def without(bug):
    """Run the plan of a bug without the bug. Tests with the same plan share the run."""
    plan, _ = FOUND[bug]
    first = next(name for name, (other, _) in FOUND.items() if other is plan)
    return simulate(plan) if bug == first else without(first)


def test_months_of_faults_and_changes():
    reports = [simulate(drawn(seeded(seed))) for seed in (3, 7)]
    counts = sum((each.counts for each in reports), Counter())

    assert [each.violation for each in reports] == ["", ""]
    assert sum(each.days for each in reports) > 60
    for invariant in ("health", "accepted", "withdrawn", "foreign", "given", "recovered", "traded", "delivered"):
        assert counts[f"checked: {invariant}"] > 100
    assert counts["checked: present"] > 100
    assert sum(count for name, count in counts.items() if name.startswith("exempt")) < counts["checked: health"] / 10


@pytest.mark.quick
def test_no_honest_host_notices_a_revocation_or_a_later_restore():
    episodes = [Episode(change=each, seconds=0) for each in (changes.revoke_host, changes.restore)]
    report = simulate(Plan(1, [*episodes, Episode(change=changes.revoke_service, seconds=0, quiet=14 * DAY)]))

    assert (report.violation, report.counts["checked: revoked"]) == ("", 1)
    assert report.counts["change: revoke_service"] == 1


def test_hosts_get_new_leaves_while_a_server_lacks_its_device():
    episodes = [Episode([faults.device_lost], each, lead=5) for each in (changes.rotate_and_undo, changes.withdraw)]
    report = simulate(Plan(1, episodes, hsm=True))

    assert (report.violation, report.counts["change refused or unanswered"]) == ("", 0)
    assert any("transferred leadership, because this server cannot use the device" in line for line in report.trace)


def test_a_seed_always_gives_the_same_trace():
    assert simulate(drawn(seeded(1), 2)).trace == simulate(drawn(seeded(1), 2)).trace


def test_programs_with_old_roots_are_checked():
    assert without("the old root goes on day six").counts["checked: old roots"] > 100


def test_ready_names_the_repair_of_a_root_from_the_future():
    assert without("a leaf from the future is used").counts["ready names undo"] == 1


def test_ready_names_the_repair_of_a_root_from_the_past():
    def servers_behind(world):
        return faults.wrong_clocks(world, world.cluster.linked, -12 * YEAR)

    report = simulate(Plan(1, [Episode([servers_behind], changes.rotate, lead=70)]))

    assert (report.violation, report.counts["ready names rotate"]) == ("", 1)


@pytest.mark.story
@pytest.mark.parametrize("bug", [each for each in PLANTED if each not in OF_REVOKE])
def test_a_planted_bug_is_found(bug):
    plan, invariant = FOUND[bug]

    assert without(bug).violation == ""
    assert simulate(plan, PLANTED[bug]).violation.startswith(f"{invariant}: ")


def test_ready_names_the_repair_of_a_return_under_a_clock_ahead():
    def servers_ahead(world):
        return faults.wrong_clocks(world, world.cluster.linked, DAY)

    episodes = [Episode(change=changes.rotate, seconds=0), Episode([servers_ahead], changes.undo, lead=70)]
    report = simulate(Plan(1, episodes))

    assert (report.violation, report.counts["ready names undo"]) == ("", 1)
