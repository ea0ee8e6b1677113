"""A place for the operator: three servers and their hosts in this process, on a clock that only waiting moves."""

from __future__ import annotations

import asyncio
import shlex
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from datetime import UTC, datetime, timedelta
from itertools import permutations
from math import inf
from pathlib import Path

from caserver.cli.frame.waiting import CommandClock, timed_by
from caserver.server.daemon.supervision import Supervisor
from tests.testkit.api.acl_world import MASTER, guarded
from tests.testkit.api.led_fleet import QUIET, LedFleet
from tests.testkit.api.revoking import Agent
from tests.testkit.doubles.fakes import ManualClock, settle
from tests.testkit.operator.obeying import Printed
from tests.testkit.operator.terminal import typed

_STEP = 5  # seconds in which hosts follow a change
_BLOCKED_AFTER = 0.05  # real seconds between two looks whether a request waits for the clock


class Simulated:
    """Each agent calls each other one, with the leaf and the roots that its program has loaded."""

    patience = inf

    def __init__(self, fleet: LedFleet, stack: AsyncExitStack) -> None:
        self.fleet = fleet
        self.world = fleet.world
        self.clock = fleet.world.clock
        self.token = MASTER
        self.callers: list[Agent] = []
        self._stack = stack
        self._verdicts: dict[tuple[tuple[str, ...], str], bool] = {}
        self._broken = set[str]()
        self._is_pausing = False

    async def host(self, name: str, service: str = "web") -> Agent:
        """Start an honest host."""
        self.callers.append(agent := await self.fleet.checked(name, service))
        return agent

    async def start(self, work: str, server: str = "n1") -> None:
        """Run further background work of a server."""
        await self._stack.enter_async_context(
            Supervisor().running(work, self.world.hop.servers[server].background[work])
        )

    async def run(self, line: str) -> str:
        """Type a command of the test, which must succeed."""
        code, text = await self.type(shlex.split(line)[1:])
        assert not code, text
        return text

    async def type(self, words: list[str]) -> Printed:
        loop = asyncio.get_running_loop()
        environ = {"CONSUL_HTTP_ADDR": "{}:{}".format(*self.world.server.addresses[0]), "CONSUL_HTTP_TOKEN": self.token}

        def sleep(seconds: float) -> None:
            asyncio.run_coroutine_threadsafe(self._pause(seconds), loop).result()

        index = self.fleet.state.index
        with timed_by(CommandClock(self.clock.now, self.clock.monotonic, sleep)):
            command = asyncio.ensure_future(asyncio.to_thread(typed, words, environ))
        while not (await asyncio.wait([command], timeout=_BLOCKED_AFTER))[0]:
            if await self._is_blocked():
                await self.clock.advance(0.5)
        if self.fleet.state.index != index:
            await self.fleet.pass_time(0)  # the change wakes the agents
        return command.result()

    async def _is_blocked(self) -> bool:
        """Return whether a request waits for the clock. One that is only slow must not move it, because the agents stand still."""
        await settle()
        return bool(self.world.server._responder._running) and not self._is_pausing

    async def _pause(self, seconds: float) -> None:
        self._is_pausing = True
        try:
            await self.wait(max(seconds, _STEP))
        finally:
            self._is_pausing = False

    async def wait(self, seconds: float) -> None:
        await self.fleet.pass_time(0)  # an agent reports its start or its repair at once
        while seconds > 0:
            await self.fleet.pass_time(min(seconds, _STEP))
            seconds -= _STEP
            self._call()

    def broken_calls(self) -> set[str]:
        self._call()
        broken, self._broken = self._broken, set()
        return broken

    def _call(self) -> None:
        for client, server in permutations(self.callers, 2):
            key = server.roots, client.leaf
            if key not in self._verdicts:
                self._verdicts[key] = server.accepts(client.leaf)
            if not self._verdicts[key]:
                self._broken.add(f"{client.service} to {server.service}")


@asynccontextmanager
async def simulated(directory: Path, *, clock: ManualClock | None = None, **options) -> AsyncIterator[Simulated]:
    """Start a cluster that is fit for production, with two hosts. ``options`` are those of ``running``."""
    clock = clock or recent_clock()
    flags = {"tls.auto": True, "ports.https": 8501, "snapshot.dir": str(directory / "backups")}
    validity = clock.now() - timedelta(days=1), clock.now() + timedelta(days=900)
    async with AsyncExitStack() as stack:
        world = await stack.enter_async_context(
            guarded(dev=False, clock=clock, certificate=validity, flags=flags, **options)
        )
        place = Simulated(LedFleet(world), stack)
        await place.start("survey")
        await place.fleet.survey()
        await place.fleet.pass_time(QUIET)
        await place.host("web-1", "web")
        await place.host("api-1", "api")
        yield place


def recent_clock() -> ManualClock:
    """Return a clock that shows the real time once ``simulated`` has started, as a real Vault needs it."""
    return ManualClock(datetime.now(UTC).replace(microsecond=0) - timedelta(seconds=QUIET))
