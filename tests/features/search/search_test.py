"""No order of events breaks a rule, and the search would notice it."""

import pytest

from tests.features.search.checkpoint import Checkpoint
from tests.features.search.cluster import CA
from tests.features.search.events import EVENTS
from tests.features.search.search import Search
from tests.features.search.situations import SITUATIONS, Situation
from tests.features.search.world import World


@pytest.mark.quick(cases=4)
@pytest.mark.parametrize("name", SITUATIONS)
async def test_no_short_story_breaks_a_rule(name):
    search = await Search(SITUATIONS[name]).run(SITUATIONS[name].quick)

    assert not search.faults, search.report()


@pytest.mark.story
@pytest.mark.parametrize("name", [name for name, situation in SITUATIONS.items() if situation.slow > situation.quick])
async def test_no_longer_story_breaks_a_rule(name):
    search = await Search(SITUATIONS[name]).run(SITUATIONS[name].slow)

    assert not search.faults, search.report()
    chosen = set(SITUATIONS[name].events)
    assert chosen <= search.taken or chosen == set(EVENTS)  # an event that is always refused would prove nothing


@pytest.mark.slow
async def test_the_search_finds_that_level_4_forgets_a_host_that_is_cut_off():
    """Only level 5 stores the holders that a withdrawal leaves behind."""
    situation = Situation.of("front goes away", "records are lost, -force, revoke by hand", level=4)

    search = await Search(situation).run(3)

    story = ("front goes away", "revoke by hand", "-force", "records are lost")
    for signal in ("doctor", "holders", "revoke"):
        assert search.faults[f"{signal} says OK, but front-1 accepts the thief"] == [story]


@pytest.mark.slow
async def test_level_4_remembers_a_host_that_only_the_ledger_knew_at_its_withdrawal():
    world = await World.at_level(4)
    for name in ("front goes away", "records are lost", "revoke by hand", "-force"):
        await EVENTS[name].happen(world)
        await world.rest()

    holders = await world.cluster.get(f"{CA}/holders")

    named = [(holder["Holder"], holder["Reason"]) for holder in holders["CutOff"]["Named"]]
    assert named == [("host front-1", "Silent")]  # so only its report ends this, not a leaf that was sent


@pytest.mark.slow
async def test_a_rewound_world_goes_on_like_one_without_the_detour():
    async def live(world, *story):
        for name in story:
            await EVENTS[name].happen(world)
            await world.rest()
        return world.state, await world.cluster.get(f"{CA}/holders"), await world.cluster.revocation()

    straight = await World.at_level(5)
    rewound = await World.at_level(5)
    checkpoint = Checkpoint(rewound)
    await live(rewound, "cert", "front fails", "revoke -all", "-force", "40 hours pass", "records are lost")
    checkpoint.rewind()

    story = ("front goes away", "cert", "revoke -skip-away", "leader looks")
    assert await live(rewound, *story) == await live(straight, *story)
