"""Fixtures for commands at a cluster that can reach partners."""

from __future__ import annotations

import pytest
import pytest_asyncio

from tests.testkit.api.partners import internet


@pytest_asyncio.fixture
async def net():
    async with internet() as found:
        await found.cluster("us")
        yield found


@pytest.fixture
def world(net):
    return net.hosts["us.test"].world
