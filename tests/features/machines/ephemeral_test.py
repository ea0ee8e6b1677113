"""The host of an ephemeral machine ends by itself, but never before its leaves."""

import pytest
from structlog.testing import capture_logs

from caserver.host.workload.process import warn_of_single_run
from caserver.server.internode.releases import Release
from caserver.server.state.views.lifecycle import EXPIRED_KEPT
from tests.testkit.api.acl_world import guarded
from tests.testkit.api.hosts import hosts
from tests.testkit.api.machines import HEADERS, restore, save, set_up
from tests.testkit.api.revoking import read
from tests.testkit.host.joining import STRING, Instance

HOUR = 3600


class Spot(Instance):
    is_ephemeral = True

    def settings(self, **flags):
        return super().settings(ephemeral=self.is_ephemeral, **flags)


async def spot(world, directory):
    machine = Spot(world, directory)
    assert await machine.join(STRING)
    return machine


def hours_left(world):
    (host,) = world.leader_log.state.acl.hosts.values()
    return host.ends_at and round((host.ends_at - world.clock.now().timestamp()) / HOUR)


async def skip(world, hours):
    """Jump ahead, and wait until the leader believes its clock and has cleaned up."""
    world.clock.set_wall(hours * HOUR - EXPIRED_KEPT - 120)
    await world.clock.advance(EXPIRED_KEPT + 120)


async def test_a_single_run_is_advised_to_log_in(world, tmp_path):
    machine = await spot(world, tmp_path)
    with capture_logs() as logs:
        warn_of_single_run(machine.settings())

    assert ["caserver login" in line["remedy"] for line in logs] == [True]


async def test_each_login_moves_the_end_behind_the_last_leaf_of_its_token(world, tmp_path):
    machine = await spot(world, tmp_path)
    login = machine.start()
    await machine.log_in(login)
    await skip(world, 72)
    assert hours_left(world) == 1

    await machine.log_in(login)

    assert hours_left(world) == 73


async def test_the_host_ends_after_an_outage_and_the_running_machine_joins_again(world, tmp_path):
    machine = await spot(world, tmp_path)
    login = machine.start()
    await machine.log_in(login)

    await skip(world, 76)

    assert await hosts(world) == []
    machine.refresh()
    assert (await machine.log_in(login), hours_left(world)) == ("cloud-vm-1", 73)


async def test_a_longer_lifetime_of_leaves_moves_the_end(world, tmp_path):
    await spot(world, tmp_path)

    read(await world.fetch("PATCH", "/v1/connect/ca/configuration", HEADERS, b'{"Config": {"LeafCertTTL": "200h"}}'))

    assert hours_left(world) == 201


async def test_a_restored_host_outlasts_the_leaves_from_after_the_backup(world, tmp_path):
    await spot(world, tmp_path)
    backup = await save(world)
    await skip(world, 100)

    await restore(world, backup)

    assert hours_left(world) == 73


@pytest.mark.parametrize("hours", [-1000, 1000])
async def test_a_login_under_a_wrong_clock_leaves_no_damage(world, tmp_path, hours):
    machine = await spot(world, tmp_path)
    login = machine.start()
    await machine.log_in(login)
    world.clock.set_wall(hours * HOUR)
    await machine.log_in(login)

    world.clock.set_wall(-hours * HOUR)
    await world.clock.advance(120)

    assert hours_left(world) >= 73
    await machine.log_in(login)
    assert hours_left(world) == 73


async def test_a_machine_that_is_no_longer_ephemeral_stays(world, tmp_path):
    machine = await spot(world, tmp_path)
    machine.is_ephemeral = False

    await machine.log_in(machine.start())

    assert hours_left(world) is None


async def test_below_level_5_an_ephemeral_machine_joins_as_an_ordinary_one(tmp_path):
    async with guarded(dev=False, node="n2", releases={"n1": Release("0.4.0", 4)}) as world:
        await set_up(world)

        await spot(world, tmp_path)

        assert hours_left(world) is None
