"""Restarts the servers of a fleet from their records of holders."""

from __future__ import annotations

from caserver.server.state.stored.model import HOUR
from tests.testkit.api.led_fleet import QUIET, names
from tests.testkit.doubles.memory_disk import MemoryDisk
from tests.testkit.rigs.record_disk import record_keeper


async def restart(fleet):
    await fleet.pass_time(1)
    fleet.restart_servers()
    await fleet.survey()
    await fleet.pass_time(QUIET)


async def stored(fleet):
    disk = MemoryDisk()
    await record_keeper(fleet.world.node, disk).save()
    return disk.after_power_loss()


async def start_from(fleet, disk, *, pause=QUIET, clock_error=0):
    fleet.world.clock.set_wall(clock_error)
    fleet.restart_servers()
    await record_keeper(fleet.world.node, disk).load()
    fleet.world.clock.set_wall(-clock_error)
    await fleet.pass_time(pause)


async def blockers(fleet):
    found = (await fleet.survey())["Blockers"]
    return [name.rpartition(" on ")[2] for name, _ in names(found)], bool(found["Unknown"])


def record_a_day_ahead(fleet):
    """Write one record by a wrong clock. All later records then get a time in the future."""
    fleet.world.clock.set_wall(24 * HOUR)
    fleet.world.node.receipts.presence.note_call("address 192.0.2.1", "")
    fleet.world.clock.set_wall(-24 * HOUR)
