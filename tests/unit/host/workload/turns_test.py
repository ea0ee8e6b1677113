"""With a spread, ``exec`` waits for the turn of its host while the loaded leaf works."""

from __future__ import annotations

import pytest

from caserver.pki.effect_report import Obstacle
from tests.testkit.host.effect_rig import CHECK, RELOAD, RESTART, Rig

TURN = {"command": RELOAD, "spread": 600, "offset": 200}


@pytest.fixture
def rig(tmp_path):
    return Rig(tmp_path / "web")


async def test_exec_waits_for_its_turn_and_no_later_change_moves_that(rig):
    async with rig.agent(**TURN, check=CHECK):
        assert await rig.after(100, rig.rotate) == ("A", "A", True, Obstacle.RESTART_DUE)
        assert rig.effect.restart_at - rig.clock.monotonic() == pytest.approx(90)
        assert not rig.commands.waiting  # no alert
        rig.clock.set_wall(-300)
        assert await rig.after(100, rig.host.shorten) == ("AB", "B", True, None)
    assert rig.ran == [(0, "reload"), (200, "reload")]


@pytest.mark.parametrize(("left", "runs_at"), [(660, [160, 260]), (60, [10, 10]), (-60, [10, 10])])
async def test_turns_shrink_before_the_loaded_leaf_expires(tmp_path, left, runs_at):
    for turn_in, expected in zip((300, 500), runs_at, strict=True):
        rig = Rig(tmp_path / str(turn_in))
        change_at = rig.host.identities.leaves["web"].not_after - left
        rig.clock.jump(change_at - 10 - rig.clock.now().timestamp())
        async with rig.agent(command=RELOAD, spread=600, offset=(change_at + turn_in) % 600):
            await rig.after(expected, rig.host.renew)
        assert rig.ran[1][0] - rig.ran[0][0] == expected


async def test_exec_does_not_wait_with_a_leaf_whose_root_is_withdrawn(rig):
    async with rig.agent(**TURN):
        await rig.after(10, rig.rotate)
        assert await rig.after(1, rig.host.shorten, rig.host.withdraw) == ("B", "B", True, None)


async def test_a_new_agent_waits_only_if_it_knows_the_loaded_leaf(rig):
    for expected in (None, Obstacle.RESTART_DUE, None):
        rig.host.renew()
        async with rig.agent(**TURN):
            assert rig.effect.obstacle == expected


async def test_exec_roots_shares_the_turn_of_exec(rig):
    async with rig.agent(**TURN, roots_command=RESTART):
        await rig.after(300, rig.rotate)
    assert rig.ran == [(0, "restart"), (200, "restart")]


async def test_check_repeats_exec_in_its_turn_and_only_a_few_times(rig):
    async with rig.agent(command=RELOAD, spread=60, offset=20, check=CHECK):
        rig.ignores = True
        assert (await rig.after(330, rig.rotate))[3] == Obstacle.NOT_LOADED
    assert [at for at, _ in rig.ran] == [0, 20, 80, 140, 200]
