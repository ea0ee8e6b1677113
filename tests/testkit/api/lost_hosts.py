"""A machine that has joined after a backup, and logs in with the code of the workload agent."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from caserver.client import Client, ClientError, ClientSettings
from caserver.client.leaf import read_leaf
from caserver.client.login import HostLogin
from caserver.pki.keys import pkcs8_pem
from tests.testkit.api import machines
from tests.testkit.api.acl_world import get, guarded
from tests.testkit.api.hosts import made
from tests.testkit.api.led_fleet import QUIET, LedFleet
from tests.testkit.api.revoking import read


class LateMachine:
    def __init__(self, directory, service="db"):
        directory.mkdir(exist_ok=True)
        self.key_file, self._token_file = directory / "host.key", directory / "token"
        self.service = service
        self.leaves = []
        self.is_running = True
        self.bodies = []  # of its requests

    async def join(self, fleet, join_token="", **settings):
        """Join, get a leaf, and return the agent that reports on it."""
        answer = await self.use_join_token(fleet.world, join_token)
        holder = await fleet.holder(self.service, answer.json()["SecretID"], answer.headers["X-Caserver-Host"])
        agent = await fleet.reporting(holder, **{"configured": (self.service,)} | settings)
        self.leaves = [read_leaf(agent.chain, pkcs8_pem(agent.key))]
        return agent

    async def use_join_token(self, world, join_token=""):
        self._token_file.write_text(join_token or (await made(world, self.service))["JoinToken"])
        answer = await self.log_in(world)
        self._token_file.unlink()
        return answer

    async def log_in(self, world):
        client = Client(ClientSettings(address="{}:{}".format(*world.server.addresses[0])))

        def call(method, path, *, body):
            self.bodies.append(body)
            return client.call(method, path, body=body)

        login = HostLogin(self._token_file, self.key_file, clock=world.clock, leaves=lambda: self.leaves)
        return await asyncio.to_thread(login.send, call)

    async def call(self, world):
        with suppress(ClientError):
            await self.log_in(world)

    async def keep_calling(self, fleet):
        """Try a login now, and whenever time passes."""

        async def call():
            if self.is_running:
                await self.call(fleet.world)

        fleet.each_second.append(call)
        await call()


async def lose(fleet, *late, before_join=None):
    """Let machines join another cluster from a backup, and restore that backup. Like a new cluster, the fleet never saw them."""
    backup = await machines.save(fleet.world)
    async with guarded(seed=7, start=fleet.world.clock.now()) as world:
        await machines.restore(world, backup)
        if before_join:
            await before_join(world)
        for machine in late:
            await machine.join(LedFleet(world))
    await machines.restore(fleet.world, backup)
    await fleet.survey()
    await fleet.pass_time(QUIET)


async def warnings(fleet):
    """Return the findings of health about lost hosts."""
    await fleet.survey()
    findings = read(await get(fleet.world, "/v1/operator/checks"))["Findings"]
    return [each for each in findings if each["Code"] == "HostsMissing" and "backup lacks" in each["Result"]]
