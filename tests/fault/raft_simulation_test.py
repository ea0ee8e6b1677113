"""Random faults on a cluster of real engines in virtual time."""

from __future__ import annotations

import pytest

from caserver.server.raft.ports import Committed
from tests.testkit.rigs.raft_chaos import Chaos

STEPS = 3000


@pytest.mark.parametrize(
    ("names", "seed"), [("ABC", seed) for seed in range(8)] + [("ABCDE", seed) for seed in range(4)]
)
def test_acknowledged_commands_survive_and_refused_ones_never_appear(names: str, seed: int):
    chaos = Chaos(seed, names)
    for _ in range(STEPS):
        chaos.step()
    chaos.heal()
    states = {node.machine.state for node in chaos.lab.nodes.values()}
    assert len(states) == 1
    chaos.history.check(states.pop())
    assert len(chaos.lab.leaders()) == 1
    assert sum(isinstance(each, Committed) for each in chaos.history.outcomes.values()) > 20
