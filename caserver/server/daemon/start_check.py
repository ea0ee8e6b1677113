"""Notices settings that the next start would refuse, such as a deleted file of the secret. It applies nothing."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from caserver.common.awaiting import shielded, wait_at_most
from caserver.common.environment import Clock, Workers
from caserver.common.net.descriptors import is_exhausted
from caserver.common.text.text_files import IsStream, refusing_streams
from caserver.errors import InvalidConfig
from caserver.health.faults import Fault

PAUSE, PAUSE_AFTER_FAULT = 30.0, 2.0  # seconds between two checks
_AWAITED = 2.0  # seconds; a disk that hangs must not hold up a verdict


class StartCheck:
    """Reads the settings as a start would, one read at a time."""

    def __init__(self, node: str, *, read: Callable[[], object], clock: Clock, threads: Workers) -> None:
        """``read`` raises InvalidConfig. Calls on ``threads`` may never return."""
        self._node, self._read, self._clock, self._threads = node, read, clock, threads
        self._problem = ""
        self._reading: asyncio.Future[None] | None = None

    def faults(self) -> list[Fault]:
        """Return the result of the latest check."""
        reason = f"{self._node} runs, but its next start would fail: {self._problem}"
        return [Fault("StartWouldFail", reason)] if self._problem else []

    async def watch(self) -> None:
        """Check from time to time, until cancelled."""
        waited = 0.0
        while True:
            await self._clock.sleep(PAUSE_AFTER_FAULT)
            waited += PAUSE_AFTER_FAULT
            if self._problem or waited >= PAUSE:
                waited = 0.0
                await self.check()

    async def check(self) -> None:
        """Check now, because an operator may restart this server."""
        if self._reading is None or self._reading.done():
            self._reading = asyncio.ensure_future(self._update())
        await wait_at_most(self._clock, _AWAITED, shielded(self._reading))

    async def _update(self) -> None:
        try:
            await self._threads.run(self._read_files)
        except InvalidConfig as exc:
            if not is_exhausted():
                self._problem = exc.detail.partition("\n")[0]
        except OSError:
            pass  # it says nothing about the settings
        except IsStream:  # the next start gets a new pipe
            self._problem = ""
        else:
            self._problem = ""

    def _read_files(self) -> None:
        with refusing_streams():
            self._read()
