"""``revoke`` says only what programs have in effect, and the simulator finds a ``revoke`` that says more."""

from functools import partial

import pytest

from tests.sim.mesh import changes, liars
from tests.sim.mesh.plan import Episode, Plan
from tests.sim.mesh.planted import OF_REVOKE
from tests.sim.mesh.world import simulate

WAITS, FORCES = changes.revoke_host_without_force, changes.revoke_host


def story(change, *faults):
    return Plan(1, [Episode(faults, change, seconds=0)], uses_caches=False)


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


# The bug, a run that shows it, and the invariant that it breaks.
FOUND = {
    "agents report what they have received": (story(WAITS, reload_fails), "unharmed"),
    "servers forget holders at a restart": (story(changes.restart_servers_and_revoke), "finishes"),
    "revoke succeeds before the last confirmation": (story(WAITS), "in effect"),
    "-force waits for a planned restart": (story(FORCES, liar(liars.restarts_never, "joined")), "bounded"),
    "one caller fills the list of holders": (story(FORCES, reload_fails, liar(liars.makes_up_names)), "in effect"),
}


@pytest.mark.parametrize("bug", OF_REVOKE)
def test_a_planted_bug_is_found(bug):
    plan, invariant = FOUND[bug]
    report = simulate(plan)

    assert (report.violation, report.counts["checked: in effect"] > 0) == ("", True)
    assert simulate(plan, OF_REVOKE[bug]).violation.startswith(f"{invariant}: ")


def test_revoke_names_each_cause_among_lies_and_finishes_after_the_repair():
    lies = map(liar, (liars.confirms_for_others, liars.accuses_others, liars.sends_its_own_words))
    report = simulate(story(WAITS, reload_fails, disk_is_full, agent_stops, *lies))
    named = {name.removeprefix("revoke names ") for name in report.counts if name.startswith("revoke names ")}

    assert (report.violation, named) == ("", {"CommandFailed", "WriteFailed", "Silent"})
    assert report.counts["revoke finishes at once after the repair"] == 1
    assert report.counts["the servers take a false report"] > 100


def test_revoke_finishes_without_force_after_a_restore():
    report = simulate(story(changes.restore_and_revoke))

    assert (report.violation, report.counts["revoke without -force succeeds"]) == ("", 1)
