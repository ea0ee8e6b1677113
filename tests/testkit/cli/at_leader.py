"""Runs commands against a leader in this process."""

from __future__ import annotations

import asyncio
import shlex

import pytest
import pytest_asyncio

from caserver.cli import main
from tests.testkit.api.acl_world import MASTER, guarded
from tests.testkit.api.revoking import read
from tests.testkit.cli.narration import watching


def shell(*servers):
    return {"CONSUL_HTTP_ADDR": servers[0], "CASERVER_HTTP_SERVERS": ",".join(servers), "CONSUL_HTTP_TOKEN": MASTER}


@pytest_asyncio.fixture
async def world():
    async with guarded() as found:
        yield found


def address(world):
    return "{}:{}".format(*world.server.addresses[0])


@pytest.fixture
def run(world, capsys):
    async def running(words, code=0):
        capsys.readouterr()
        environ = {"CONSUL_HTTP_ADDR": address(world), "CONSUL_HTTP_TOKEN": MASTER}
        ended = await asyncio.to_thread(main, shlex.split(words), environ)
        text = "".join(capsys.readouterr())
        assert code in {None, ended}, text
        return text

    return running


async def watch(fleet, query, *, force=False):
    def command(call, pause):
        def send(asked):
            return read(call(fleet.ask(asked)))

        return watching(send, lambda: call(fleet.status()), pause, fleet.told.append, force=force, settle=None).finish(
            query
        )

    return await fleet.in_thread(command)
