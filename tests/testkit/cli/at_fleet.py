"""Runs commands against a fleet whose server is past its start."""

from __future__ import annotations

import asyncio
import re

import pytest
import pytest_asyncio

from caserver.cli import main
from tests.testkit.api.acl_world import MASTER
from tests.testkit.api.revoking import fleet_of

HOUR, DAY = 3600, 86400
SETTLED = 100  # seconds after the start of a server, or after a rotation


@pytest_asyncio.fixture
async def fleet():
    async with fleet_of() as found:
        await found.world.clock.advance(SETTLED)
        yield found


@pytest.fixture
def run(fleet, capsys):
    async def running(words, token=MASTER):
        capsys.readouterr()
        environ = {"CONSUL_HTTP_ADDR": "{}:{}".format(*fleet.world.server.addresses[0]), "CONSUL_HTTP_TOKEN": token}
        await asyncio.to_thread(main, words.split(), environ)
        return re.sub(" +", " ", "".join(capsys.readouterr()))

    return running
