"""A fixture with two hosts that check their programs, below a leader that finishes revocations."""

from __future__ import annotations

import pytest_asyncio

from tests.testkit.api.led_fleet import led_fleet


@pytest_asyncio.fixture
async def fleet():
    async with led_fleet() as found:
        await found.checked("shop-1", "shop")
        await found.checked("db-1", "db")
        yield found
