"""The manual repairs at a host."""

from functools import partial

from caserver.pki.effect_report import Obstacle
from tests.testkit.operator.obeying import Hand, wrong

REPAIRS = {
    Obstacle.COMMAND_FAILED: r"correct the command or the program",
    Obstacle.WRITE_FAILED: r"free space|make room",
    Obstacle.SECRET_REJECTED: r"correct the configuration of Envoy",
    Obstacle.NOT_LOADED: r"read the log of the program, and correct its configuration",
}
STARTS_AGENT = r"start (its|the|their) (workload )?agents?|start (the|these) holders|check that (its|the|their) (workload )?agents?( of \S+)? run"


def hands_at(*agents):
    """Return the hands that repair these hosts. The repair of a fault that no host has is wrong."""
    hands = [Hand(REPAIRS[each.obstacle], partial(setattr, each, "obstacle", "")) for each in agents if each.obstacle]
    hands += [Hand(STARTS_AGENT, partial(setattr, each, "is_running", True)) for each in agents if not each.is_running]
    if not hands:  # the fault comes later
        hands = [Hand(REPAIRS[Obstacle.COMMAND_FAILED], partial(setattr, each, "obstacle", "")) for each in agents]
    used = {hand.words for hand in hands}
    return *hands, *(wrong(words) for words in (*REPAIRS.values(), STARTS_AGENT) if words not in used)


async def steal(place):
    """Let the host "thief" join, and return its leaf."""
    thief = await place.fleet.checked("thief", "shop")
    assert all(agent.accepts(thief.leaf) for agent in place.callers)
    place.fleet.holders.remove(thief)  # it follows no change
    return thief.leaf
