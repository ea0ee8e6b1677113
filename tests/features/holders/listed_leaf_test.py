"""The list of services shows the leaf that a program has, not the one that its agent has."""

from tests.testkit.api.acl_world import get, put
from tests.testkit.api.revoking import fleet_of, read


async def test_the_expiry_is_that_of_the_loaded_leaf_until_the_program_loads_the_new_one():
    async with fleet_of() as fleet:

        async def listed():
            (service,) = read(await get(fleet.world, "/v1/connect/ca/leaves"))["Leaves"]
            return service["RootID"], service["ExpiresAt"]

        web = await fleet.agent("web-1")
        loaded = await listed()
        await fleet.world.clock.advance(600)
        read(await put(fleet.world, "/v1/connect/ca/rotate", {}))
        web.obstacle, web.extra = "RestartDue", {"DueIn": 300}

        await web.follow()
        assert await listed() == loaded

        web.obstacle, web.extra = "", {}
        await web.follow()
        await fleet.world.clock.advance(5)
        assert (await listed())[1] > loaded[1]
