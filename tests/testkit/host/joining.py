"""Hosts and cloud machines that join a leader in this process."""

from __future__ import annotations

import asyncio
import json
from contextlib import asynccontextmanager

from aiohttp import web
from aiohttp.test_utils import RawTestServer
from msgspec.structs import replace

from caserver.client import Client, ClientSettings, Secret
from caserver.client.runtime import Runtime
from caserver.common.join_string import JoinString, MachineString
from caserver.host.workload import joining
from caserver.host.workload.access import Access, credentials_of
from caserver.host.workload.join_attempts import note_return
from caserver.host.workload.settings import read_settings
from tests.testkit.api.acl_world import at
from tests.testkit.api.hosts import made
from tests.testkit.api.machines import jwt_of

ROOTS = "/v1/connect/ca/roots"
STRING = MachineString(("ca1:8501",), (), "cloud")


class Machine:
    """A host whose settings name the leader."""

    def __init__(self, world, directory):
        self.world, self.directory, self.state = world, directory, directory / "state"
        self.clock = world.clock
        self.servers = ("http://{}:{}".format(*world.server.addresses[0]),)
        directory.mkdir(exist_ok=True)

    def settings(self, services=("web",), **flags):
        workloads = {each: {"directory": f"{self.directory}/{each}"} for each in services}
        flags = {"state_dir": str(self.state), **flags}
        found = read_settings([], client=ClientSettings(), flags=flags, workloads=workloads)
        return replace(found, access=replace(found.access, servers=self.servers))

    async def join(self, given, **settings):
        (file := self.directory / "join").write_text(given.reveal())
        runtime = Runtime(clock=self.clock)
        return await asyncio.to_thread(joining.join, file, self.state, self.settings(**settings), runtime)

    @property
    def access(self):
        return joining.joined_access(Access((), ClientSettings()), self.state)

    def edit(self, **members):
        file = self.state / "joined.json"
        file.write_text(json.dumps(json.loads(file.read_text()) | members))


async def invitation(world, server="ca1:8501", **members):
    host = await made(world, "web")
    expires_at, secret = int(at(host["ExpirationTime"])), Secret(host["JoinToken"])
    return JoinString((server,), (), ("web",), host["ID"].partition("-")[0], expires_at, secret, **members)


@asynccontextmanager
async def answering(status, roots):
    """Run a server that shows these roots and answers all else with ``status``; yield its address and the requested paths."""
    paths = []

    async def answer(request):
        paths.append(request.path)
        return web.json_response(roots, status=200 if request.path == ROOTS else status)

    async with RawTestServer(answer) as server:
        yield f"http://{server.host}:{server.port}", paths


class Instance(Machine):
    """A machine whose platform writes its JWT into a file."""

    def __init__(self, world, directory, name="vm-1"):
        super().__init__(world, directory)
        self.name, self.jwt = name, directory / "jwt"
        self.refresh()

    def refresh(self):
        self.jwt.write_text(jwt_of(self.world, self.name))

    def settings(self, **flags):
        return super().settings(**{"jwt_file": str(self.jwt)} | flags)

    def start(self, address=None):
        """Return the credentials of a new process."""
        settings = self.settings()
        access = joining.joined_access(settings.access, self.state)
        call = Client(ClientSettings(address=address or self.servers[0])).call
        return credentials_of(access, call, Runtime(clock=self.clock), lambda answer: note_return(settings, answer))

    async def log_in(self, login):
        """Return the name of the host for which the next token is."""
        await self.world.clock.advance(31)  # the longest pause between two logins
        login.refused(login._secret)
        await asyncio.to_thread(login.token)
        acl = self.world.log.state.acl
        return acl.host(max(acl.tokens.values(), key=lambda each: each.create_index).subject).name
