"""A command that gives up changes no root, and claims no end that has not come."""

import pytest
import pytest_asyncio

from caserver.common.environment import epoch_seconds
from caserver.server.state.stored.commands import BeginRevocation
from caserver.server.state.stored.model import Stolen
from tests.testkit.api.fleet_changes import HEADERS
from tests.testkit.api.led_fleet import led_fleet
from tests.testkit.api.revoking import REVOKE, read
from tests.testkit.cli.led_revocations import DONE, OPEN, Watched
from tests.testkit.cli.older_revocations import failure

BLOCKED = {"blocked": "true"}


@pytest_asyncio.fixture
async def fleet():
    async with led_fleet() as found:
        await found.stop(await found.checked("web-1"))
        yield found


async def test_giving_up_does_not_take_a_pending_step(fleet):
    root_id = fleet.state.active_root.id
    now = epoch_seconds(fleet.world.clock)
    fleet.world.leader_log.commit(
        BeginRevocation("begun", now, fleet.state.roots_index, Stolen("service", "web"), (root_id,))
    )

    read(await fleet.ask(BLOCKED))

    assert fleet.state.active_root.id == root_id


async def test_with_a_wrong_clock_a_command_may_give_up_but_not_continue(fleet):
    await fleet.finish(service="web")

    fleet.world.clock.set_wall(30 * 24 * 3600)

    assert [(await fleet.ask(query)).status for query in (BLOCKED, {"finish": "true"})] == [200, 409]


@pytest.mark.slow
async def test_giving_up_does_not_end_a_revocation_by_a_wrong_clock(fleet):
    db = await fleet.checked("db-1", "db")
    await fleet.finish("skip-away", service="web", settle="0s")

    async def fail_at_the_withdrawal():
        db.obstacle = "CommandFailed" if len(fleet.state.roots) == 1 else ""

    fleet.before_holders.append(fail_at_the_withdrawal)
    assert await fleet.run_for(60) is None
    assert (await fleet.status())["Step"] == "withdraw"
    fleet.world.clock.set_wall(30 * 24 * 3600)  # all leaves seem to have expired

    assert read(await fleet.ask(BLOCKED))["RootIDs"]
    assert fleet.state.revocation.is_open


async def test_a_retry_does_not_call_an_unfinished_revocation_finished(fleet):
    await fleet.finish(service="web")
    read(await fleet.ask(BLOCKED))

    for _ in range(2):
        answer = read(await fleet.world.fetch("PUT", f"{REVOKE}?service=web", HEADERS | {"Idempotency-Key": "k" * 16}))
        assert answer["IsRepetition"]
        assert answer["Warnings"][0].startswith("this continues an earlier revocation")


def test_a_command_prints_the_withdrawal_that_comes_while_it_gives_up():
    watched = Watched(OPEN | {"Undelivered": ["b.example"]}, DONE)

    assert "Removed the root aa" in watched.text


def test_a_command_keeps_its_result_if_no_leader_hears_that_it_gives_up():
    assert Watched(OPEN | {"Undelivered": ["b.example"]}, failure(500)).report["RootIDs"] == ["aa"]
