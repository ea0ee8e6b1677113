"""A server with hosts that renew like workload agents, and ``connect ca revoke`` on its clock."""

import asyncio
import json
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from urllib.parse import urlencode

from caserver.cli.ca.revoke import SETTLE, Run
from caserver.cli.flags import CommandFailed
from caserver.client import UnexpectedResponse
from caserver.environment import SystemEntropy
from caserver.pki.csr import make_csr
from caserver.pki.spiffe import ServiceID
from tests.contract.acl_world import MASTER, get, guarded, put
from tests.contract.api.handlers.hosts_test import join, made, proof
from tests.contract.world import World
from tests.testkit.judges.paths import verify_chain
from tests.testkit.rigs.nodes import split_chain

REVOKE = "/v1/connect/ca/revoke"


def new_key():
    return SystemEntropy().private_key("ec", 256)


def read(response):
    assert response.status == 200, response.text
    return json.loads(response.text)


@dataclass
class Holder:
    """Has its own keys signed."""

    world: World
    service: str
    token: str
    id: str = ""
    chain: str = ""
    root_id: str = ""
    key: object = None
    is_running: bool = True

    async def renew(self, key=None):
        """Ask for a leaf, and return the answer."""
        state, key = self.world.leader_log.state, key or new_key()
        csr = make_csr(key, ServiceID(state.trust_domain, "dc1", self.service).uri)
        answer = await put(self.world, "/v1/connect/ca/sign", {"CSR": csr}, self.token)
        if answer.status == 200:
            self.chain, self.root_id, self.key = read(answer)["CertPEM"], state.active_root.id, key
        return answer


@dataclass
class Fleet:
    world: World
    holders: list[Holder] = field(default_factory=list)
    told: list[str] = field(default_factory=list)  # progress of the command
    each_second: list = field(default_factory=list)  # called after each pause of the command

    @property
    def state(self):
        return self.world.leader_log.state

    async def host(self, name, service="web"):
        host = await made(self.world, service, HostName=name)
        token = read(await join(self.world, proof(self.world, new_key()), host["JoinToken"]))
        return await self.holder(service, token["SecretID"], host["ID"])

    async def token(self, service="web"):
        token = read(await put(self.world, "/v1/acl/token", {"ServiceIdentities": [{"ServiceName": service}]}))
        return await self.holder(service, token["SecretID"], token["AccessorID"])

    async def holder(self, service, token, identifier):
        self.holders.append(holder := Holder(self.world, service, token, identifier))
        read(await holder.renew())
        return holder

    async def accepts(self, chain):
        """Return whether a service with the present trust bundle accepts a chain."""
        roots = read(await get(self.world, "/v1/connect/ca/roots"))["Roots"]
        leaf, *rest = split_chain(chain)
        return verify_chain(leaf, rest, [each["RootCert"] for each in roots], self.world.clock.now()) is None

    async def codes(self):
        return [each["Code"] for each in json.loads((await get(self.world, "/v1/status/ready")).text)["Degraded"]]

    async def ask(self, query, token=MASTER):
        return await put(self.world, f"{REVOKE}?{urlencode(query)}", token=token)

    async def pass_time(self, seconds):
        """Let running holders under a former root renew in the last second of the shortest window."""
        await self.world.clock.advance(seconds)
        active = self.state.active_root
        if self.world.clock.now().timestamp() >= active.activated_at + 29:
            for each in self.holders:
                if each.is_running and each.root_id != active.id:
                    await each.renew()
        for action in self.each_second:
            await action()

    async def revoke(self, query, *, force=False):
        """Run the command to its end, and return its last report."""
        loop = asyncio.get_running_loop()

        def send(asked):
            answer = asyncio.run_coroutine_threadsafe(self.ask(asked), loop).result()
            if answer.status != 200:
                raise CommandFailed(answer.text) from UnexpectedResponse(answer.status, answer.text)
            return json.loads(answer.text)

        def pause(seconds):
            asyncio.run_coroutine_threadsafe(self.pass_time(seconds), loop).result()

        return await asyncio.to_thread(Run(send, pause, self.told.append, force=force, settle=SETTLE).finish, query)


@asynccontextmanager
async def fleet_of(**options):
    async with guarded(**options) as world:
        yield Fleet(world)
