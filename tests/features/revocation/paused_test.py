"""Between two steps of a revocation, the signals name the holders that the command waits for."""

import pytest
import pytest_asyncio

from caserver.health.holders import check_holders
from tests.testkit.api.acl_world import MASTER
from tests.testkit.api.holder_reports import named
from tests.testkit.api.revoking import fleet_of, read


@pytest_asyncio.fixture
async def fleet():
    async with fleet_of() as found:
        yield found


async def rotate(fleet):
    await fleet.agent("web-1")
    await fleet.agent("web-3")
    agent = await fleet.agent("web-2")
    read(await fleet.ask({"host": "web-1"}))
    await fleet.pass_time(1)
    return agent


async def shorten(fleet, seconds):
    read(await fleet.ask({"step": "shorten"}))
    await fleet.pass_time(seconds)


async def doctor(fleet):
    return [
        each.result for each in check_holders(await fleet.survey(), fleet.world.clock.now()) if each.name == "holders"
    ]


@pytest.mark.slow
@pytest.mark.parametrize("pause", [0, 300])
async def test_doctor_names_a_host_that_stops_before_the_chains_are_shortened(fleet, pause):
    agent = await rotate(fleet)
    await fleet.pass_time(pause)
    agent.is_running = False
    assert await doctor(fleet) == ["2 current (2 checked)"]

    await shorten(fleet, 1)
    assert await doctor(fleet) == ["1 current (1 checked), 1 updating"]

    assert named(await fleet.revoke({})) == [("host web-2", "Silent")]
    (line,) = await doctor(fleet)
    assert line.startswith("web on host web-2: it is out of contact (last contact: ")

    await agent.follow()
    assert await doctor(fleet) == ["2 current (2 checked)"]


async def test_doctor_does_not_name_a_single_run_that_the_command_does_not_await_yet(fleet):
    agent = await rotate(fleet)
    agent.is_running = False
    await agent.report(is_last=True)

    await shorten(fleet, 100)

    assert await doctor(fleet) == ["1 current (1 checked), 1 offline"]


@pytest.mark.slow
async def test_a_single_run_with_a_withdrawn_root_stays_named_during_the_next_revocation(fleet):
    agent = await rotate(fleet)
    first_root = agent.roots[[root.active for root in fleet.state.roots].index(False)]
    await fleet.revoke({})
    read(await fleet.ask({"host": "web-3"}))
    await fleet.pass_time(1)
    agent.is_running, agent.roots = False, (*agent.roots, first_root)
    await agent.report(is_last=True)

    await shorten(fleet, 100)

    (line,) = await doctor(fleet)
    assert line.endswith("it still trusts a withdrawn root")


@pytest.mark.slow
@pytest.mark.parametrize("step", ["rotate", "shorten"])
async def test_a_link_to_a_root_that_stays_holds_up_nobody(fleet, step):
    await rotate(fleet)
    read(await fleet.ask({"step": step}))
    await fleet.world.fetch("PUT", f"/v1/connect/ca/rotate?token={MASTER}")
    await fleet.pass_time(100)

    assert (len(fleet.state.roots), await doctor(fleet)) == (3, ["2 current (2 checked)"])
