"""A script repeats a blocked ``revoke`` after the leader has finished. A further theft still gets its own revocation."""

import pytest
import pytest_asyncio
from msgspec.structs import replace

from caserver.cli.ca.command_lines import Retry
from caserver.common.environment import epoch_seconds
from caserver.server.authority.rotation.repetitions import EXPECTED_FOR, is_repetition
from caserver.server.state.stored.model import Stolen
from tests.testkit.api.acl_world import put
from tests.testkit.api.fleet_changes import HEADERS, restore, save
from tests.testkit.api.led_fleet import led_fleet
from tests.testkit.api.revoking import REVOKE, read
from tests.testkit.cli.at_leader import watch
from tests.testkit.cli.narration import FROZEN

SERVICE = {"service": "shop"}


@pytest_asyncio.fixture
async def fleet():
    async with led_fleet() as found:
        await found.checked("shop-1", "shop")
        await found.checked("db-1", "db")
        await found.stop(await found.checked("off-1"))
        yield found


async def finish_after_the_command(fleet, query):
    """Let the command give up. Its blocker returns only until the end, so it would block a further revocation."""
    blocker = fleet.holders[-1]
    assert (await watch(fleet, query))["RootIDs"]
    blocker.is_running = True
    assert await fleet.run_for(100) is not None
    await fleet.stop(blocker)


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("query", [SERVICE, {"all": "true"}, {"host": "shop-1"}], ids=["service", "all", "host"])
async def test_only_the_first_repetition_gets_the_result(fleet, query):
    await finish_after_the_command(fleet, query)
    replacement = await fleet.checked("shop-1" if "host" in query else "shop-2", "shop")
    assert not (await fleet.finish("plan", **query))["RootIDs"]

    result = await watch(fleet, query)

    assert (result["RootIDs"], (await replacement.renew()).status) == ([], 200)
    assert "This run has revoked nothing new" in FROZEN.result(result, Retry()).splitlines()[-1]
    assert (await fleet.finish(**query))["RootIDs"]


@pytest.mark.slow
async def test_a_retry_of_the_repetition_begins_nothing(fleet):
    await finish_after_the_command(fleet, SERVICE)

    for _ in range(2):
        answer = read(
            await fleet.world.fetch("PUT", f"{REVOKE}?service=shop&finish", HEADERS | {"Idempotency-Key": "k" * 16})
        )
        assert (answer["RootIDs"], answer["IsRepetition"]) == ([], True)


async def see_the_result(fleet):
    await fleet.finish()


async def wait_too_long(fleet):
    await fleet.pass_time(EXPECTED_FOR)


async def delete_a_token(fleet):
    read(await fleet.world.fetch("DELETE", f"/v1/acl/token/{(await fleet.token()).id}", HEADERS))


async def restore_a_backup(fleet):
    await restore(fleet, await save(fleet))


async def rotate(fleet):
    read(await put(fleet.world, "/v1/connect/ca/rotate"))


@pytest.mark.slow
@pytest.mark.parametrize("event", [see_the_result, wait_too_long, delete_a_token, restore_a_backup, rotate])
async def test_the_same_command_begins_a_revocation_after(fleet, event):
    await finish_after_the_command(fleet, SERVICE)

    await event(fleet)

    assert (await fleet.finish(**SERVICE))["RootIDs"]


@pytest.mark.slow
async def test_a_deletion_does_not_turn_the_repetition_against_a_replacement(fleet):
    await finish_after_the_command(fleet, {"host": "shop-1"})
    await fleet.checked("shop-1", "shop")
    await delete_a_token(fleet)

    assert (await fleet.finish(host="shop-1"))["IsRepetition"]


@pytest.mark.slow
async def test_a_slow_repair_keeps_the_result_for_the_repetition(fleet):
    assert (await watch(fleet, SERVICE))["RootIDs"]
    fleet.world.clock.jump(2 * EXPECTED_FOR)
    await fleet.stop(*fleet.holders)
    for holder in fleet.holders:
        read(await fleet.dismiss(name=holder.id))
    assert await fleet.run_for(100) is not None

    assert (await fleet.finish(**SERVICE))["IsRepetition"]


@pytest.mark.slow
@pytest.mark.parametrize(("query", "is_ambiguous"), [(SERVICE, True), ({"host": "shop-1"}, False)])
async def test_the_result_of_a_command_that_only_continues_says_so(fleet, query, is_ambiguous):
    await fleet.finish(**query)

    text = FROZEN.result(await watch(fleet, query | {"skip-away": "true"}), Retry())

    assert ("This run has revoked nothing new" in text) == is_ambiguous
    assert "the skipped holders may accept the stolen leaves" in text


@pytest.mark.slow
async def test_the_result_of_manual_steps_says_so_too(fleet):
    read(await fleet.ask(SERVICE))

    assert (await fleet.revoke(SERVICE, force=True))["IsRepetition"]


@pytest.mark.slow
async def test_a_released_request_begins_a_revocation(fleet):
    await finish_after_the_command(fleet, SERVICE)

    assert read(await fleet.ask(SERVICE))["RootIDs"]


@pytest.mark.slow
async def test_a_root_from_before_a_new_secret_is_revoked_again(fleet):
    await finish_after_the_command(fleet, {"all": "true"})
    now = epoch_seconds(fleet.world.clock)
    resealed = replace(fleet.state, sealed_hmac_key=b"sealed with another key")

    assert [is_repetition(state, Stolen("all"), now) for state in (fleet.state, resealed)] == [True, False]


@pytest.mark.slow
async def test_only_the_last_name_of_a_revocation_is_expected(fleet):
    await fleet.finish("all")
    await finish_after_the_command(fleet, SERVICE)

    assert (await fleet.finish("all"))["RootIDs"]


@pytest.mark.slow
async def test_another_name_begins_a_revocation(fleet):
    await finish_after_the_command(fleet, SERVICE)

    assert (await fleet.finish(service="db"))["RootIDs"]


@pytest.mark.slow
async def test_no_repetition_is_expected_after_a_command_has_seen_the_end(fleet):
    assert (await watch(fleet, SERVICE))["RootIDs"]
    assert not (await watch(fleet, {"skip-away": "true"}))["RootIDs"]
    assert not read(await fleet.ask({"blocked": "true"}))["RootIDs"]

    assert (await fleet.finish(**SERVICE))["RootIDs"]


async def test_a_command_that_gives_up_does_not_end_a_hold(fleet):
    read(await fleet.ask({"hold": "true", **SERVICE}))

    assert read(await fleet.ask({"blocked": "true"}))["OnHold"]


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("other", [SERVICE, {"finish": "true"}, {"skip-away": "true"}])
async def test_giving_up_takes_no_other_parameter(fleet, other):
    assert (await fleet.ask({"blocked": "true", **other})).status == 400
