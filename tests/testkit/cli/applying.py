"""Runs ``apply`` against a leader in this process, through a relay that sees each request and can interfere."""

from __future__ import annotations

import asyncio
import json
import re
from contextlib import asynccontextmanager
from typing import NamedTuple

import pytest_asyncio
from structlog.testing import capture_logs

from caserver.cli import main
from caserver.server.internode.releases import Release
from tests.testkit.api.acl_world import MASTER, guarded
from tests.testkit.builders import jwts

FORMER_LEADER = {"dev": False, "node": "n2", "releases": {"n1": Release("0.4.0", 4)}}


class Ended(NamedTuple):
    code: int
    out: str
    err: str


class Site:
    """An operator's directory and shell."""

    def __init__(self, world, directory, capsys):
        self.world = world
        self.directory = directory
        self.address = ""
        self.logs = []  # of the servers
        self.requests = []  # first lines
        self.writes = 0  # requests that are no reads and no plans
        self.before_write = {}  # number of a write, from 1 -> what happens first; a true result cuts the connection
        self.lost_answer = 0  # number of the write that takes effect, but whose answer is lost
        self._capsys = capsys

    async def relay(self, reader, writer):
        try:
            head = await reader.readuntil(b"\r\n\r\n")
            length = re.search(rb"(?i)content-length: (\d+)", head)
            body = await reader.readexactly(int(length[1]) if length else 0)
            line = head.partition(b"\r\n")[0].decode()
            self.requests.append(line)
            is_write = not re.search(r"^GET|plan=true|/ca/plan", line)
            self.writes += is_write
            if is_write and self.writes in self.before_write and await self.before_write[self.writes]() is True:
                return
            answer = await self._forward(head[:-2] + b"Connection: close\r\n\r\n" + body)
            if not (is_write and self.writes == self.lost_answer):
                writer.write(answer)
                await writer.drain()
        finally:
            writer.close()

    async def _forward(self, request):
        reader, writer = await asyncio.open_connection(*self.world.server.addresses[0])
        writer.write(request)
        answer = await reader.read()
        writer.close()
        return answer

    def file(self, content, name="mesh.hcl"):
        path = self.directory / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(content if isinstance(content, str) else json.dumps(content, indent=1))
        return str(path)

    async def run(self, *words, token=MASTER, code=0):
        self._capsys.readouterr()
        self.requests = []
        self.writes = 0
        environ = {"CASERVER_HTTP_ADDR": self.address, "CASERVER_HTTP_TOKEN": token}
        ended = Ended(await asyncio.to_thread(main, words, environ), *self._capsys.readouterr())
        self.before_write = {}
        self.lost_answer = 0
        assert code in (None, ended.code), ended.out + ended.err
        return Ended(ended.code, *(text.replace(f"{self.directory}/", "") for text in ended[1:]))

    async def apply(self, content, *flags, **options):
        """Apply a text as HCL, or a mapping as JSON."""
        path = self.file(content, "mesh.hcl" if isinstance(content, str) else "mesh.json")
        return await self.run("apply", path, *flags, **options)

    async def refused(self, content, *flags, **options):
        """Return the message about a file that must change nothing."""
        before = self.world.log.state
        ended = await self.apply(content, *flags, code=1, **options)
        assert self.world.log.state is before
        assert self.writes == 0
        return ended.err

    async def exported(self):
        return json.loads((await self.run("export", "-format=json")).out)


@asynccontextmanager
async def site_of(world, directory, capsys):
    found = Site(world, directory, capsys)
    async with await asyncio.start_server(found.relay, "127.0.0.1", 0) as server:
        found.address = "{}:{}".format(*server.sockets[0].getsockname())
        with capture_logs() as found.logs:  # otherwise they would mix with the output
            yield found


@pytest_asyncio.fixture
async def site(tmp_path, capsys):
    async with guarded(dev=False) as world, site_of(world, tmp_path, capsys) as found:
        yield found


@pytest_asyncio.fixture(params=[{"dev": False}, FORMER_LEADER], ids=["cas", "former"])
async def any_site(request, tmp_path, capsys):
    """Once with conditional writes, and once at the level of the former release."""
    async with guarded(**request.param) as world, site_of(world, tmp_path, capsys) as found:
        yield found


def method(*rules, **config):
    """Return an auth method for the JWTs of ``builders.jwts``. A rule is a service, or a service and a selector."""
    pairs = (rule if isinstance(rule, tuple) else (rule, "") for rule in rules)
    return {
        "config": jwts.config(**config),
        "binding_rule": [{"bind_name": service, "selector": selector} for service, selector in pairs],
    }
