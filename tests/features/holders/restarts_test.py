"""Each kind of holder stays known when all servers stop, because they keep their records on disk."""

import pytest

from caserver.server.holders.attendance import LINGER
from caserver.server.holders.pods import Pod
from tests.contract.acl_world import get
from tests.contract.revoking import read
from tests.features.holders import presence_test
from tests.features.holders.receipts_test import record_leaves
from tests.features.revocation.api_test import restore, save
from tests.testkit.doubles.memory_disk import MemoryDisk
from tests.testkit.rigs.led_fleet import QUIET, names
from tests.testkit.rigs.record_disk import record_keeper

fleet = presence_test.fleet


async def restart(fleet, *, is_crash=False, pause=QUIET):
    node = fleet.world.node
    disk = MemoryDisk()
    if not is_crash:
        await node.receipts.hand_over()
    await record_keeper(node, disk).save()
    fleet.restart_servers()
    await record_keeper(node, disk.after_power_loss()).load()
    await fleet.pass_time(pause)


async def blockers(fleet):
    found = (await fleet.survey())["Blockers"]
    return [name.rpartition(" on ")[2] for name, _ in names(found)], bool(found["Unknown"])


async def fetch_by_hand(fleet):
    read(await get(fleet.world, "/v1/agent/connect/ca/leaf/web?holder=laptop"))


async def test_skip_away_gets_past_the_reader_of_a_cached_leaf(fleet):
    await fetch_by_hand(fleet)

    await restart(fleet)

    assert await blockers(fleet) == (["laptop"], False)
    await fleet.finish("skip-away", host="shop-1")
    assert await fleet.run_for(100) is not None
    assert "laptop" in str(names((await fleet.status())["Skipped"]))


async def test_a_crash_keeps_the_reader_and_admits_that_the_cache_may_have_had_others(fleet):
    await fetch_by_hand(fleet)

    await restart(fleet, is_crash=True)

    assert await blockers(fleet) == (["laptop"], True)
    read(await fleet.dismiss(name="unknown holders"))
    assert await blockers(fleet) == (["laptop"], False)


async def test_a_pod_and_its_signer_stay_known(fleet):
    receipts = fleet.world.node.receipts
    (leaf,) = record_leaves(fleet.world, "web")
    receipts.note_pod(leaf, Pod("east", "", "shop", "web-0", "uid", "", 1), leaf.not_after, leaf.root_id)
    receipts.note_signer("east", "signer", "", 600)

    await restart(fleet, is_crash=True)

    census = await receipts.census(fleet.state, always=True)
    assert "pod shop/web-0" in [holding.name for holding in census.holdings]
    assert (census.pod_renewal, census.next_doubt()) == (600, "")


async def test_a_holder_from_after_the_restored_backup_stays_known_with_its_failure(fleet):
    backup = await save(fleet)
    web = await fleet.checked("web-1")
    await web.report(Obstacle="CommandFailed")
    await fleet.stop(web)
    await restore(fleet, backup)

    await restart(fleet, is_crash=True)

    plan = await fleet.finish("plan", "skip-away", host="shop-1")
    assert [holder["LastFailure"] for holder in plan["Blockers"]["Named"]] == ["CommandFailed"]


async def test_a_machine_that_has_shut_down_stays_gone(fleet):
    web = await fleet.checked("web-1")
    await web.report(is_last=True, shuts_down=True)
    await fleet.stop(web)

    await restart(fleet, is_crash=True)

    assert await blockers(fleet) == ([], False)


async def test_a_contact_from_the_disk_does_not_count_as_connected(fleet):
    web = await fleet.checked("web-1")
    web.is_running = False

    await restart(fleet, is_crash=True, pause=LINGER)

    assert (await fleet.presence())["web-1"] == "unknown"
    await fleet.pass_time(QUIET)
    assert (await fleet.presence())["web-1"] == "away"


@pytest.mark.parametrize("before", ["shuts down", "stops", "runs"])
async def test_the_next_step_waits_for_agents_that_may_have_changed_while_no_server_ran(fleet, before):
    web = await fleet.checked("web-1")
    await fleet.finish(host="shop-1")
    read(await fleet.ask({"hold": ""}))
    await fleet.pass_time(QUIET)
    if before != "runs":
        await web.report(is_last=True, shuts_down=before == "shuts down")
        await fleet.stop(web)

    await restart(fleet, pause=10)

    waits = [(wait["Cause"], wait["Seconds"]) for wait in (await fleet.status())["Waits"]]
    assert waits == ([] if before == "runs" else [("Reconnecting", 30)])
