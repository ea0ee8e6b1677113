"""Only a check that has seen the result of a command ends the pause before its next run."""

import pytest
from msgspec.structs import replace

from caserver.common.holder_times import PAUSE
from caserver.host.workload.check import GRACE
from caserver.host.workload.commands import BURST, BURST_TIME
from tests.testkit.host.effect_rig import CHECK, RELOAD, RESTART, Rig


@pytest.fixture
def rig(tmp_path):
    return Rig(tmp_path / "web")


async def seconds_between_runs(rig, *changes):
    """Make one change in each second, and return the intervals of the commands that follow."""
    rig.ran.clear()
    for change in changes:
        await rig.after(1, change)
    await rig.after(3 * BURST_TIME)
    return [later[0] - earlier[0] for earlier, later in zip(rig.ran, rig.ran[1:], strict=False)]


@pytest.mark.parametrize(("check", "seconds"), [(CHECK, 1), (None, PAUSE)])
async def test_a_successful_check_ends_the_pause(rig, check, seconds):
    async with rig.agent(command=RELOAD, check=check):
        assert await seconds_between_runs(rig, rig.host.renew, rig.host.renew) == [seconds]


async def test_it_also_ends_the_pause_of_a_restart(rig):
    async with rig.agent(roots_command=RESTART, check=CHECK):
        assert await seconds_between_runs(rig, rig.host.add_root, rig.host.add_root) == [1]


@pytest.mark.parametrize("trait", [{"names_roots": False}, {"is_down": True}], ids=["no roots", "closed port"])
async def test_a_check_that_verifies_nothing_keeps_the_pause(rig, trait):
    vars(rig).update(trait)
    async with rig.agent(command=RELOAD, check=CHECK):
        assert await seconds_between_runs(rig, rig.host.renew, rig.host.renew) == [PAUSE]


async def test_an_earlier_check_does_not_end_the_pause_after_a_lost_signal(rig):
    async with rig.agent(command=RELOAD, check=CHECK):
        rig.ignores = True

        assert (await seconds_between_runs(rig, rig.host.renew, rig.host.renew))[0] == PAUSE


async def test_a_signal_that_is_lost_without_the_pause_is_repeated(rig):
    async with rig.agent(command=RELOAD, check=CHECK):
        await rig.after(1, rig.host.renew)
        rig.ignores = True
        await rig.after(1, rig.host.renew)
        rig.ignores = False
        assert rig.leaf != rig.host.identities.leaves["web"]

        await rig.after(GRACE + 1)

        assert (rig.leaf, rig.effect.obstacle) == (rig.host.identities.leaves["web"], None)


@pytest.mark.parametrize("position", [0, 1])
@pytest.mark.parametrize(("command", "seconds"), [(RELOAD, PAUSE), (("other",), 1)], ids=["shared", "its own"])
async def test_a_shared_command_keeps_its_pause_for_a_service_without_a_check(rig, command, seconds, position):
    async with rig.agent(command=RELOAD, check=CHECK):
        workloads = [rig.workload]
        other = replace(
            rig.workload, service="db", directory=rig.directory.with_name("db"), command=command, check=None
        )
        workloads.insert(position, other)
        rig.delivery.workloads = workloads

        assert await seconds_between_runs(rig, rig.host.renew, rig.host.renew) == [seconds]


async def test_quick_changes_stay_below_the_start_limit_of_systemd(rig):
    async with rig.agent(command=RELOAD, check=CHECK):
        intervals = await seconds_between_runs(rig, *[rig.host.renew] * (BURST + 1))

    assert (intervals[:-1], sum(intervals)) == ([1] * (BURST - 1), BURST_TIME)
