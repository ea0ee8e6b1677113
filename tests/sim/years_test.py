"""No leaf is ever rejected while the CA replaces its roots for years."""

from __future__ import annotations

import pytest

from tests.sim.years import live
from tests.testkit.seeds import seeded

UNUSUAL = {
    "a period longer than the life of a root": (
        1,
        {"root_cert_ttl": "2160h", "intermediate_cert_ttl": "720h", "rotation_period": "87600h"},
        5,
    ),
    "a period shorter than the life of a leaf": (1, {"rotation_period": "1h"}, 40),
    "leaves that outlive a period": (2, {"leaf_cert_ttl": "2400h"}, 3),
}


@pytest.mark.story
async def test_eleven_years_with_a_provider_that_fails_now_and_then() -> None:
    life = await live(11, {}, seed=seeded(1))

    assert life.faults == []
    assert life.rotations >= 40
    assert life.days_overdue > 0
    assert life.handshakes > 2 * life.days


@pytest.mark.parametrize(("years", "config", "rotations"), UNUSUAL.values(), ids=UNUSUAL)
async def test_unusual_lifetimes(years: int, config: dict[str, object], rotations: int) -> None:
    life = await live(years, config, seed=seeded(1))

    assert life.faults == []
    assert life.rotations >= rotations
