"""The course of a run with ML-DSA: that of the same seed without it, with other changes in half of the episodes."""

from __future__ import annotations

import random
from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from caserver.server.state.stored.level_numbers import HIGHEST_LEVEL
from tests.sim.mesh import changes, plan
from tests.sim.mesh.plan import EPISODES
from tests.sim.mesh.post_quantum.operator import CHANGES, mldsa_leaves, mldsa_root
from tests.sim.mesh.post_quantum.services import CHECKED, Library


@dataclass(frozen=True)
class MLDSAPlan(plan.Plan):
    libraries: Mapping[str, Library] = field(default_factory=dict)  # of the programs that lack ML-DSA, by service
    overrides: float = 0.0  # the share of refusals that the operator overrides


def leader_lost_meanwhile(world):
    """The leader changes within the first seconds of a change, so often during its trial."""
    timer = world.loop.call_later(world.chance.uniform(0, 3), world.cluster.hand_over, context=world.context)
    yield
    timer.cancel()


def drawn(seed: int, episodes: int = EPISODES, *, hsm: bool = False) -> MLDSAPlan:
    """Return the plan of a seed. With fewer episodes, it is the beginning of the same run."""
    chance, base = random.Random(f"post-quantum {seed}"), plan.drawn(seed, episodes, hsm=hsm)
    lacking = chance.sample((*CHECKED, "mail"), chance.choice((1, 2, 2, 3)))
    libraries = {each: chance.choice((Library.OLD, Library.BOASTING)) for each in lacking}
    overrides = chance.choice((0.0, 0.5, 0.5))
    found = [_episode(chance, each, is_first=not number) for number, each in enumerate(base.episodes)]
    return MLDSAPlan(
        **vars(base) | {"episodes": found, "level": HIGHEST_LEVEL}, libraries=libraries, overrides=overrides
    )


def _episode(chance: random.Random, base: plan.Episode, *, is_first: bool) -> plan.Episode:
    if not is_first and chance.random() < 0.5:
        return base
    change = chance.choice((mldsa_root, mldsa_leaves) if is_first else (*CHANGES, changes.undo, changes.undo))
    if chance.random() < 0.25:
        return replace(base, faults=[*base.faults, leader_lost_meanwhile], change=change, lead=0)
    return replace(base, change=change)
