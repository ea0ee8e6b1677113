"""The course of a run with pods: that of the same seed without them, with further faults and changes."""

from __future__ import annotations

import random
from dataclasses import dataclass, replace

from caserver.server.holders.pods import PODS_LEVEL
from tests.sim.mesh import changes, plan
from tests.sim.mesh.clocks import DAY, HOUR
from tests.sim.mesh.plan import EPISODES
from tests.sim.mesh.pods.faults import CHANGES, OF_MEMORY, OTHERS


@dataclass(frozen=True)
class PodPlan(plan.Plan):
    release: int = 37  # of Kubernetes
    pod_hours: int = 72  # of maxExpirationSeconds
    refresh_after: int = HOUR

    @property
    def shortest_hours(self) -> int:
        return min(self.leaf_hours, self.pod_hours)


def drawn(seed: int, episodes: int = EPISODES, *, hsm: bool = False) -> PodPlan:
    """Return the plan of a seed. With fewer episodes, it is the beginning of the same run."""
    chance, base = random.Random(f"pods {seed}"), plan.drawn(seed, episodes, hsm=hsm)
    settings = {
        "release": chance.choice((34, 35, 36, 37)),
        "pod_hours": chance.choice((24, 72, 2184)) if base.leaf_hours == 72 else base.leaf_hours,
        "refresh_after": chance.choice((600, HOUR, HOUR, 6 * HOUR)),
    }
    upgrade = chance.randrange(3)
    found = [_episode(chance, each) for each in base.episodes]
    if base.level < PODS_LEVEL and upgrade < episodes:
        found[upgrade] = replace(found[upgrade], faults=(), change=changes.upgrade)
    return PodPlan(**vars(base) | {"episodes": found}, **settings)


def _episode(chance: random.Random, base: plan.Episode) -> plan.Episode:
    faults = chance.sample(OF_MEMORY, chance.random() < 0.2) + chance.sample(OTHERS, chance.choice((0, 0, 0, 1, 1, 2)))
    change = chance.choice(CHANGES) if chance.random() < (0.25 if base.change else 0.7) else base.change
    if faults and not base.faults:
        base = replace(base, seconds=chance.choice((3, 35, 80, 80, 2 * DAY)), lead=chance.choice((-10, -1, 0, 5, 70)))
    return replace(base, faults=[*base.faults, *faults], change=change)
