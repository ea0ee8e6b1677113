"""Two meshes that federate keep their invariants, and their simulator finds planted bugs."""

import pytest

from tests.sim.mesh import changes, faults
from tests.sim.mesh.clocks import DAY, YEAR
from tests.sim.mesh.partners import link, operator
from tests.sim.mesh.partners.plan import Plans, drawn, in_turn
from tests.sim.mesh.partners.planted import PLANTED
from tests.sim.mesh.partners.world import simulate
from tests.sim.mesh.plan import Episode, Plan
from tests.testkit.seeds import seeded


def story(*pairs):
    """Return the plans for pairs of episodes or changes, east first."""
    sides = ([each if isinstance(each, Episode) else Episode(change=each, seconds=0) for each in side] for side in zip(*pairs, strict=True))
    return Plans(*(Plan(seed, episodes) for seed, episodes in enumerate(sides)))


def new_cluster(backup):
    def from_one_backup(world):
        world.operator.backups = [world.operator.backups[backup]]
        changes.restore_into_new_cluster(world)

    return from_one_backup
