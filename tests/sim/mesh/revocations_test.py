"""``revoke`` says only what programs have in effect, and the simulator finds a ``revoke`` that says more."""

from functools import cache, partial

import pytest

from caserver.server.state.stored.commands import IssueLeaves
from caserver.server.state.stored.model import HOUR, LeafBatch
from tests.sim.mesh import changes, liars
from tests.sim.mesh.plan import Episode, Plan
from tests.sim.mesh.planted import OF_REVOKE
from tests.sim.mesh.world import simulate

WAITS, FORCES = changes.revoke_host_without_force, changes.revoke_host


def story(change, *faults, **settings):
    return Plan(1, (Episode(faults, change, seconds=0),), uses_caches=False, **settings)


without_a_bug = cache(simulate)
REPAIR = story(changes.revoke_and_only_repair)
SKIP = story(changes.revoke_and_skip_away)


def reload_fails(world):
    program = world.hosts[0].programs["web"]
    program.fails = True
    yield
    program.fails = False


def disk_is_full(world):
    world.hosts[1].is_full = True
    yield
    world.hosts[1].is_full = False


def agent_stops(world):
    world.hosts[3].kill()
    yield
    world.hosts[3].start()


def liar(lie, kind="token"):
    fault = partial(liars.lying, lie=lie, kind=kind)
    fault.__name__ = lie.__name__
    return fault


FLOOD = story(FORCES, reload_fails, liar(liars.makes_up_names), level=4)  # there, the command takes each step
# The bug, a run that shows it, and the invariant that it breaks.
FOUND = {
    "agents report what they have received": (REPAIR, "unharmed"),
    "servers forget holders at a restart": (story(changes.lose_records_and_revoke), "finishes"),
    "revoke succeeds before the last confirmation": (SKIP, "in effect"),
    "-force waits for a planned restart": (story(FORCES, liar(liars.restarts_never, "joined")), "bounded"),
    "one caller fills the list of holders": (FLOOD, "in effect"),
}


@pytest.mark.story
@pytest.mark.parametrize("bug", OF_REVOKE)
def test_a_planted_bug_is_found(bug):
    plan, invariant = FOUND[bug]
    report = without_a_bug(plan)

    assert (report.violation, report.counts["checked: in effect"] > 0) == ("", True)
    assert simulate(plan, OF_REVOKE[bug]).violation.startswith(f"{invariant}: ")


def test_revoke_names_each_cause_among_lies_and_finishes_after_the_repair():
    lies = map(liar, (liars.confirms_for_others, liars.accuses_others, liars.sends_its_own_words))
    report = simulate(story(WAITS, reload_fails, disk_is_full, agent_stops, *lies))
    named = {name.removeprefix("revoke names ") for name in report.counts if name.startswith("revoke names ")}

    assert (report.violation, named) == ("", {"CommandFailed", "WriteFailed", "Silent"})
    assert report.counts["revoke finishes at once after the repair"] == 1
    assert report.counts["the servers take a false report"] > 100


def test_the_next_leader_finishes_after_the_terminal_and_the_leader_are_lost_at_any_step():
    def at_each_step(world):
        for step in changes.STEPS:
            changes.revoke_and_lose_terminal_and_leader(world, step)

    report = simulate(story(at_each_step))

    assert (report.violation, report.counts["revoke sends a write"]) == ("", 3)
    assert report.counts["the leader ends a revocation without a command"] == 3


def test_a_failing_reload_blocks_a_revocation_and_the_repair_alone_completes_it():
    report = without_a_bug(REPAIR)

    assert (report.violation, report.counts["revoke sends a write"]) == ("", 1)
    assert report.counts["revoke names CommandFailed"] == report.counts["revoke gives up"] == 1
    assert report.counts["the leader ends a revocation without a command"] == 1


def test_a_host_that_is_off_is_shown_as_away_is_skipped_and_catches_up():
    report = without_a_bug(SKIP)

    assert (report.violation, report.counts["skipped hosts have returned"]) == ("", 1)
    for invariant in ("present", "away", "skipped", "unharmed"):
        assert report.counts[f"checked: {invariant}"]


def test_revoke_finishes_without_force_after_a_restore():
    report = simulate(story(changes.restore_and_revoke))

    assert (report.violation, report.counts["revoke without -force succeeds"]) == ("", 1)


def test_a_failed_server_excuses_the_unknown_readers_of_an_earlier_leaf():
    def read_and_fail(world):
        world.operator.call("GET", "/v1/agent/connect/ca/leaf/cached")
        changes.lose_records_and_revoke(world)

    report = simulate(story(read_and_fail))

    assert report.violation == ""
    assert report.counts["exempt: a failed server has taken along who got a leaf from its cache"]


def test_a_failed_server_does_not_excuse_the_unknown_readers_of_a_later_leaf():
    def fail_and_issue(world):
        world.cluster.restart()
        world.pass_time(40)
        root, now = world.cluster.machine.state.active_root, int(world.loop.wall)
        batch = LeafBatch(root.id, now, now + HOUR, ("cached",), (1,))
        world.cluster.commit(IssueLeaves(now, root.epoch, batch))  # no server has a receipt for it
        changes.revoke_service_without_force(world)

    violation = simulate(story(fail_and_issue)).violation

    assert violation.startswith("finishes: revoke stops, and holders are unknown without a cause")
    assert "service='cached'" in violation
