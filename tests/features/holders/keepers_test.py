"""When the leader takes a census for its skips and dismissals."""

import pytest
import pytest_asyncio

from caserver.server.authority.upkeep import holder_facts
from caserver.server.holders.excusals import outdated
from tests.contract.revoking import read
from tests.testkit.rigs.led_fleet import led_fleet


@pytest.fixture
def censuses(monkeypatch):
    """Each census that the leader has taken to end skips and dismissals."""
    taken = []

    def noting(state, census):
        taken.append(census)
        return outdated(state, census)

    monkeypatch.setattr(holder_facts, "outdated", noting)
    return taken


@pytest_asyncio.fixture
async def fleet(censuses):
    async with led_fleet() as found:
        await found.checked("db-1", "db")
        yield found


async def dismissed_agent(fleet):
    web = await fleet.checked("web-1")
    await fleet.stop(web)
    read(await fleet.dismiss(name="web-1"))
    for _ in range(12):  # longer than the longest pause
        await fleet.pass_time(1)
    return web


async def test_only_a_new_dismissal_needs_a_census_while_other_holders_report(fleet, censuses):
    await dismissed_agent(fleet)

    assert len(censuses) == 1


async def test_the_long_pause_after_a_large_census_does_not_repeat(fleet, monkeypatch):
    monkeypatch.setattr(holder_facts, "_HOLDERS_PER_SECOND", 0.01)
    web = await dismissed_agent(fleet)

    await web.report()
    await fleet.pass_time(1)

    assert not fleet.state.dismissed


async def test_an_agent_that_has_not_reported_yet_does_not_stop_the_end_of_a_dismissal(fleet):
    web = await dismissed_agent(fleet)
    new = await fleet.host("new-1")
    fleet.world.node.receipts.presence.begin(f"host {new.id} at 127.0.0.1", "1" * 16)

    await web.report()
    await fleet.pass_time(1)

    assert not fleet.state.dismissed
