"""An agent whose only leaf is under a root that a restore has lost is in no ledger. It must stay a holder all the same."""

import pytest

from tests.testkit.api import machines
from tests.testkit.api.acl_world import put
from tests.testkit.api.holder_reports import OTHER_ID
from tests.testkit.api.led_fleet import led_fleet
from tests.testkit.api.revoking import read

pytestmark = pytest.mark.asyncio


@pytest.mark.parametrize("is_withdrawn", [False, True])
async def test_it_is_behind_also_after_the_withdrawal_of_the_restored_root(is_withdrawn):
    async with led_fleet() as lost:
        token = read(await put(lost.world, "/v1/acl/token", {"ServiceIdentities": [{"ServiceName": "db"}]}))
        restored, backup = lost.state.active_root.id, await machines.save(lost.world)
        read(await put(lost.world, "/v1/connect/ca/rotate"))
        agent = await lost.reporting(await lost.holder("db", token["SecretID"], token["AccessorID"]))
        agent.roots = tuple(root.pem for root in lost.state.roots if root.active)
        agent.path = (lost.state.active_root.id,)
    async with led_fleet(seed=2, cluster_id=OTHER_ID, start=lost.world.clock.now()) as new:
        await machines.restore(new.world, backup)
        read(await put(new.world, "/v1/connect/ca/rotate"))
        if is_withdrawn:
            read(await put(new.world, f"/v1/connect/ca/withdraw?root={restored}"))

        agent.world = new.world
        assert (await agent.report()).status == 200

        assert [(each["Service"], each["IsBehind"]) for each in (await new.survey())["Holders"]] == [("db", True)]
