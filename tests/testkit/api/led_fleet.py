"""A fleet of present-day agents, whose revocations the leader finishes."""

from contextlib import asynccontextmanager
from urllib.parse import urlencode

from tests.testkit.api.acl_world import get, guarded, made_token, put
from tests.testkit.api.revoking import Fleet, read

QUIET = 60  # seconds after which the presence of every holder is known


def names(group):
    return [(holder["Holder"], holder["Reason"]) for holder in group["Named"]]


class LedFleet(Fleet):
    async def checked(self, name, service="web", **settings):
        """Start an agent whose check verifies its program."""
        return await self.agent(name, service, **{"configured": (service,)} | settings)

    async def give_new_token(self, agent):
        """Let an agent go on with another token. Like a real one, it keeps its leaf, and only reports again."""
        token = await made_token(self.world, ServiceIdentities=[{"ServiceName": agent.service}])
        agent.token, agent.id = token["SecretID"], token["AccessorID"]
        await agent.report()
        self.connect()

    async def stop(self, *agents):
        for agent in agents:
            agent.is_running = False
        await self.pass_time(QUIET)

    async def finish(self, *flags, **values):
        return read(await self.ask({"finish": "", **dict.fromkeys(flags, ""), **values}))

    async def status(self):
        return read(await get(self.world, "/v1/connect/ca/revocation"))

    async def run_for(self, seconds, *, step=1):
        """Let the time pass without a request. Return the seconds after which the revocation has ended, or None."""
        for passed in range(0, seconds, step):
            if not self.state.revocation.is_open:
                return passed
            await self.pass_time(step)
        return None

    async def dismiss(self, **query):
        return await put(self.world, f"/v1/connect/ca/dismiss?{urlencode(query)}")

    async def presence(self):
        return {host["Name"]: host["Presence"] for host in read(await get(self.world, "/v1/acl/hosts"))}


@asynccontextmanager
async def led_fleet(**options):
    async with guarded(**options) as world:
        fleet = LedFleet(world)
        await fleet.survey()
        await fleet.pass_time(QUIET)
        yield fleet
