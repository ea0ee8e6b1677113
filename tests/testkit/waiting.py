"""The one limit for waits in real time, and a wait for a condition that has no event."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

# Seconds after which a wait counts as a hang. No passing test reaches it, so it is generous enough for an overloaded machine.
# It is below the `timeout` of a whole test in pyproject.toml, so that a failure names the missing event.
HANG_LIMIT = 300.0


async def until(holds: Callable[[], bool]) -> None:
    async with asyncio.timeout(HANG_LIMIT):
        while not holds():  # noqa: ASYNC110 - a socket has no event for this
            await asyncio.sleep(0.001)
