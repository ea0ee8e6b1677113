"""The course of a run with two meshes: a plan for each, with further faults and changes."""

from __future__ import annotations

import random
from dataclasses import replace
from typing import NamedTuple

from caserver.server.state.stored.level_numbers import FEDERATION_LEVEL
from tests.sim.mesh import changes, plan
from tests.sim.mesh.changes import Change
from tests.sim.mesh.clocks import DAY
from tests.sim.mesh.partners.link import FAULTS
from tests.sim.mesh.partners.operator import CHANGES
from tests.sim.mesh.plan import Episode, Plan

EPISODES = 6
_OF_ROOTS = (
    *(changes.rotate, changes.rotate_and_undo, changes.withdraw, changes.withdraw_at_once, changes.revoke_service),
    *(changes.restore, changes.restore_into_new_cluster, changes.restore_into_new_cluster, changes.restart_agents),
)


class Plans(NamedTuple):
    """Both have the same number of episodes. Their seeds differ, and one is odd, so that the trust domains differ."""

    east: Plan
    west: Plan


def drawn(seed: int, episodes: int = EPISODES, *, hsm: bool = False) -> Plans:
    """Return the plans of a seed. With fewer episodes, they are the beginning of the same run."""
    return Plans(*(_side(each, episodes, hsm=hsm) for each in (2 * seed, 2 * seed + 1)))


def in_turn(*steps: Change) -> Change:
    """Return a change that makes several."""

    def several(world) -> None:
        for each in steps:
            world.event(f"change: {each.__name__}")
            each(world)
            world.pass_time(world.chance.choice((0, 8)))

    return several


def _side(seed: int, episodes: int, *, hsm: bool) -> Plan:
    chance, base = random.Random(f"partners {seed}"), plan.drawn(seed, episodes, hsm=hsm)
    upgrade = chance.randrange(3)
    found = [_episode(chance, each, base.leaf_hours) for each in base.episodes]
    if base.level < FEDERATION_LEVEL and upgrade < episodes:
        found[upgrade] = replace(found[upgrade], faults=(), change=changes.upgrade)
    return replace(base, episodes=found, leaf_hours=72)  # a skip must suit the leaves of both sides


def _episode(chance: random.Random, base: Episode, leaf_hours: int) -> Episode:
    faults = [*(base.faults if chance.random() < 0.6 else ()), *chance.sample(FAULTS, chance.random() < 0.4)]
    first, second = (chance.choice(chance.choice((CHANGES, _OF_ROOTS))) for _ in range(2))
    return Episode(
        faults,
        chance.choice((base.change, first, first, in_turn(first, second))),
        chance.choice((3, 35, 80, 80, 2 * DAY, 5 * DAY)) if faults else 0,
        base.quiet * 72 / leaf_hours * chance.choice((0, 1)),
        chance.choice((-10, -1, 0, 5, 70)) if faults else 0,
    )
