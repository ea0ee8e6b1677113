"""Each kind of holder stays known when all servers stop, because they keep their records on disk."""

import errno

import pytest

from caserver.server.holders.contacts import LINGER
from caserver.server.holders.pods import Pod
from caserver.server.state.stored.model import HOUR
from tests.testkit.api import checked_fleet
from tests.testkit.api.acl_world import get, put
from tests.testkit.api.fleet_changes import restore, save
from tests.testkit.api.holder_restarts import blockers, record_a_day_ahead, start_from, stored
from tests.testkit.api.led_fleet import QUIET, names
from tests.testkit.api.revoking import REPORT, Agent, read
from tests.testkit.doubles.memory_disk import MemoryDisk
from tests.testkit.rigs.receipts import record_leaves
from tests.testkit.rigs.record_disk import record_keeper

fleet = checked_fleet.fleet
UNKNOWN_READERS = ["unknown holders"], False


async def restart(fleet, *, is_crash=False, pause=QUIET):
    if not is_crash:
        await fleet.world.node.receipts.hand_over()
    await start_from(fleet, await stored(fleet), pause=pause)


async def fetch_by_hand(fleet):
    read(await get(fleet.world, "/v1/agent/connect/ca/leaf/web?holder=laptop"))


async def test_skip_away_gets_past_the_reader_of_a_cached_leaf(fleet):
    await fetch_by_hand(fleet)

    await restart(fleet)

    assert await blockers(fleet) == (["laptop"], False)
    await fleet.finish("skip-away", host="shop-1")
    assert await fleet.run_for(100) is not None
    assert "laptop" in str(names((await fleet.status())["Skipped"]))


async def test_a_crashed_server_that_returns_with_its_records_has_no_unknown_readers(fleet):
    await fetch_by_hand(fleet)

    await restart(fleet, is_crash=True)
    await restart(fleet, is_crash=True)

    assert await blockers(fleet) == (["laptop"], False)


async def test_skip_away_gets_past_readers_whose_records_are_lost(fleet):
    record_leaves(fleet.world, "web", is_cached=True)

    assert await blockers(fleet) == UNKNOWN_READERS
    await fleet.finish(host="shop-1")
    assert await fleet.run_for(100, step=20) is None
    await fleet.finish("skip-away")
    assert await fleet.run_for(100) is not None
    assert names((await fleet.status())["Skipped"]) == [("unknown holders", "NoNewLeaf")]


async def test_after_a_loss_of_the_records_only_a_cached_leaf_can_be_skipped(fleet):
    await fetch_by_hand(fleet)
    record_leaves(fleet.world, "pod")

    await start_from(fleet, MemoryDisk())

    found = (await fleet.survey())["Blockers"]
    assert [(each["Service"], each["IsSkippable"]) for each in found["Named"]] == [("web", True)]
    await fleet.finish("skip-away", host="shop-1")
    assert await fleet.run_for(100, step=10) is None
    assert "may belong to pods" in (await fleet.status())["Unknown"]


async def test_a_withdrawal_names_the_unknown_readers_under_each_former_root(fleet):
    oldest = fleet.state.active_root.id
    for _ in range(2):
        record_leaves(fleet.world, "tool", is_cached=True)
        read(await put(fleet.world, "/v1/connect/ca/rotate"))
        await fleet.pass_time(QUIET)

    plan = read(await put(fleet.world, f"/v1/connect/ca/withdraw?plan&root={oldest}"))

    assert [warning for warning in plan["Warnings"] if warning.endswith("break: tool")]
    assert (await fleet.survey())["States"]["Offline"] == 1


async def test_a_dismissal_of_unknown_readers_hides_none_under_a_later_root(fleet):
    record_leaves(fleet.world, "tool", is_cached=True)
    read(await put(fleet.world, "/v1/connect/ca/rotate"))
    read(await fleet.dismiss(name="unknown holders"))
    await fleet.pass_time(QUIET)

    record_leaves(fleet.world, "tool", is_cached=True)

    assert await blockers(fleet) == UNKNOWN_READERS


async def test_dismissed_readers_do_not_return_in_a_new_cluster_after_the_withdrawal(fleet):
    record_leaves(fleet.world, "web", is_cached=True)
    read(await fleet.dismiss(name="unknown holders"))
    await fleet.finish(host="shop-1")
    assert await fleet.run_for(100, step=5) is not None

    await start_from(fleet, MemoryDisk())

    assert (await fleet.survey())["Holders"] == []


async def test_a_pod_and_its_signer_stay_known(fleet):
    receipts = fleet.world.node.receipts
    (leaf,) = record_leaves(fleet.world, "web", is_cached=True)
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


@pytest.mark.slow
@pytest.mark.parametrize("event", ["restart", "election"])
async def test_a_machine_that_may_have_booted_meanwhile_gets_time_to_reconnect(fleet, event):
    web = await fleet.checked("web-1")
    await web.report(is_last=True, shuts_down=True)
    await fleet.stop(web)

    if event == "restart":
        await restart(fleet, pause=1)
    else:
        fleet.world.log.become_leader()
        await fleet.pass_time(1)
    await fleet.finish(host="shop-1")

    assert await fleet.run_for(30) is None
    assert (await fleet.presence())["web-1"] == "unknown"
    assert "Reconnecting" in [wait["Cause"] for wait in (await fleet.status())["Waits"]]
    assert await fleet.run_for(30) is not None


@pytest.mark.quick(cases=2)
@pytest.mark.parametrize("later", ["order", "failure"])
@pytest.mark.parametrize("excuse", ["shutdown", "dropped service"])
async def test_a_later_call_in_the_state_wins_over_an_outdated_file(fleet, excuse, later):
    web = await fleet.checked("web-1")
    if excuse == "shutdown":
        await web.report(is_last=True, shuts_down=True)
    else:
        await put(fleet.world, REPORT, {"Reporter": web.reporter, "Services": [], "Configured": []}, web.token)
    await fleet.stop(web)
    assert await blockers(fleet) == ([], False)
    outdated = await stored(fleet)
    await (web.renew() if later == "order" else web.report(Obstacle="CommandFailed"))
    await fleet.pass_time(1)

    await start_from(fleet, outdated)

    assert await blockers(fleet) == (["host web-1"], False)


@pytest.mark.slow
@pytest.mark.parametrize("has_restarted", [False, True])
async def test_an_agent_that_is_away_before_its_first_report_is_awaited(fleet, has_restarted):
    await fleet.finish(host="shop-1")
    host = await fleet.host("web-1")
    fleet.holders.remove(host)
    read(await Agent(**vars(host)).renew())
    read(await fleet.ask({"hold": ""}))

    await (restart(fleet, is_crash=True) if has_restarted else fleet.pass_time(QUIET))
    await fleet.finish()

    assert await fleet.run_for(100, step=5) is None
    assert names((await fleet.status())["Blockers"]) == [("host web-1", "Away")]
    await fleet.finish("skip-away")
    assert await fleet.run_for(100) is not None


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("hours", [-1000, 72, 1000])
async def test_a_wrong_clock_at_the_start_hides_no_agent(fleet, hours):
    await fleet.stop(await fleet.checked("web-1"))

    await start_from(fleet, await stored(fleet), clock_error=hours * HOUR)

    assert await blockers(fleet) == (["host web-1"], False)


@pytest.mark.parametrize("hours", [-1000, 1000])
async def test_a_wrong_clock_at_the_start_loses_no_record(fleet, hours):
    await fetch_by_hand(fleet)

    await start_from(fleet, await stored(fleet), clock_error=hours * HOUR)

    assert await blockers(fleet) == (["laptop"], False)


async def test_a_query_for_an_invalid_service_name_makes_no_record(fleet):
    await fetch_by_hand(fleet)
    assert (await get(fleet.world, "/v1/agent/connect/ca/leaf/%ff?index=1")).status == 400

    await restart(fleet)

    assert await blockers(fleet) == (["laptop"], False)


async def test_a_server_is_degraded_while_it_cannot_store_its_records(fleet):
    errors = [OSError(errno.ENOSPC, "No space left on device")]

    def fail_once(_operation, _name):
        if errors:
            raise errors.pop()

    keeper = record_keeper(fleet.world.node, MemoryDisk(before_change=fail_once))

    await keeper.save()
    assert "HoldersNotStored" in await fleet.codes()
    await keeper.save()
    assert "HoldersNotStored" not in await fleet.codes()


@pytest.mark.parametrize("hours", [-1, 0])
async def test_a_dismissal_of_unknown_holders_does_not_cover_a_holder_whose_record_is_lost_later(fleet, hours):
    record_leaves(fleet.world, "web", is_cached=True)
    await fetch_by_hand(fleet)
    await restart(fleet, is_crash=True)
    read(await fleet.dismiss(name="unknown holders"))
    await fleet.pass_time(1)

    await start_from(fleet, await stored(fleet), clock_error=hours * HOUR)
    assert await blockers(fleet) == (["laptop"], False)
    await start_from(fleet, MemoryDisk(), clock_error=hours * HOUR)
    assert await blockers(fleet) == UNKNOWN_READERS

    read(await fleet.dismiss(name="unknown holders"))
    assert await blockers(fleet) == ([], False)


async def test_a_dismissal_of_unknown_holders_covers_no_later_leaf_after_a_start_in_the_future(fleet):
    await fetch_by_hand(fleet)
    await start_from(fleet, MemoryDisk(), clock_error=24 * HOUR)
    read(await fleet.dismiss(name="unknown holders"))
    await fleet.pass_time(2 * QUIET)

    record_leaves(fleet.world, "web", is_cached=True)

    assert await blockers(fleet) == UNKNOWN_READERS


async def test_a_call_ends_a_dismissal_that_has_the_time_of_a_wrong_clock(fleet):
    record_a_day_ahead(fleet)
    web = await fleet.checked("web-1")
    await fleet.stop(web)
    read(await fleet.dismiss(name="web-1"))
    await start_from(fleet, MemoryDisk())
    assert await blockers(fleet) == ([], False)

    await web.report(is_last=True)
    await fleet.pass_time(QUIET)

    assert await blockers(fleet) == (["host web-1"], False)
