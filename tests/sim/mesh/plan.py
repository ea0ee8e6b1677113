"""The course of one run, drawn from its seed."""

from __future__ import annotations

import random
from collections.abc import Sequence
from dataclasses import dataclass

from caserver.server.state.stored.level_numbers import HIGHEST_LEVEL
from tests.sim.mesh.changes import CHANGES, REVOCATIONS, Change
from tests.sim.mesh.clocks import DAY, HOUR
from tests.sim.mesh.faults import CLOCKS, OF_HOLDERS, OTHERS, Fault, device_lost

EPISODES = 8


@dataclass(frozen=True)
class Episode:
    """Faults begin, the operator changes something, the faults end, the mesh recovers, and quiet time follows."""

    faults: Sequence[Fault] = ()
    change: Change | None = None
    seconds: float = 35  # from the change to the end of the faults
    quiet: float = 0  # seconds
    lead: float = 0  # seconds from the faults to the change; negative if the change comes first


@dataclass(frozen=True)
class Plan:
    seed: int
    episodes: Sequence[Episode]
    level: int = HIGHEST_LEVEL
    leaf_hours: int = 72
    rotation_days: int = 0  # of AutoRotate
    checks_https_dates: bool = False  # otherwise the certificates of HTTPS are valid at any time
    hsm: bool = False  # the CA key is in a token
    uses_caches: bool = True  # a program gets its leaves from the caches of the servers

    @property
    def shortest_hours(self) -> int:
        """The shortest lifetime of a leaf."""
        return self.leaf_hours

    @property
    def ca_config(self) -> dict[str, object]:
        automatic = {"auto_rotate": True, "rotation_period": f"{24 * self.rotation_days}h"}
        chosen = {"trust_domain": "example.org"} if self.level >= 3 and self.seed % 2 == 0 else {}
        return {"leaf_cert_ttl": f"{self.leaf_hours}h", **chosen} | (automatic if self.rotation_days else {})


def drawn(seed: int, episodes: int = EPISODES, *, hsm: bool = False) -> Plan:
    """Return the plan of a seed. With fewer episodes, it is the beginning of the same run."""
    chance = random.Random(f"plan {seed}")
    level = chance.choice((1, 2, 3, 4, *[HIGHEST_LEVEL] * 4))
    level = HIGHEST_LEVEL if hsm else level
    leaf_hours = chance.choice((72, 72, 72, 168, 720))
    rotation_days = chance.choice((0, 0, 14, 30)) if level > 1 else 0
    checks_https_dates = chance.random() < 0.3
    return Plan(
        seed,
        [_episode(chance, leaf_hours, hsm=hsm) for _ in range(episodes)],
        level,
        leaf_hours,
        rotation_days,
        checks_https_dates,
        hsm,
        uses_caches=seed % 3 != 0,
    )


def _episode(chance: random.Random, leaf_hours: int, *, hsm: bool) -> Episode:
    faults = chance.sample(CLOCKS, chance.random() < 0.45) + chance.sample(OTHERS, chance.choice((0, 0, 1, 1, 2)))
    faults += [device_lost] if hsm and chance.random() < 0.5 else []
    change = chance.choice(CHANGES) if not faults or chance.random() < 0.7 else None
    is_aimed = change in REVOCATIONS and chance.random() < 0.5
    faults = [*dict.fromkeys((*faults, *chance.sample(OF_HOLDERS, chance.choice((1, 2)))))] if is_aimed else faults
    return Episode(
        faults,
        change,
        chance.choice((3, 35, 35, 80, 80, 2 * DAY, 5 * DAY)) if faults else 0,
        chance.choice((0, 0.3, 1.5, 2.2, 4, 4, 5)) * leaf_hours * HOUR,
        chance.choice((0, 5) if is_aimed else (-10, -1, 0, 5, 70)) if faults else 0,
    )
