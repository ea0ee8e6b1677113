"""A whole workload agent with partners, on a clock that shortens its waits."""

from __future__ import annotations

import asyncio
import socket
from contextlib import asynccontextmanager

from caserver.client.client import ClientSettings
from caserver.client.runtime import Runtime
from caserver.common.environment import SystemClock
from caserver.host.workload.process import Agent, Machine
from caserver.host.workload.settings import read_settings
from tests.testkit.doubles.fake_ca import LOOPBACK, serving
from tests.testkit.processes.cluster import wait_for


class HurriedClock(SystemClock):
    ahead = 0.0

    def monotonic(self):
        return super().monotonic() + self.ahead


def settings_of(workloads, address="", **flags):
    client = ClientSettings(address) if address else ClientSettings()
    return read_settings([], client=client, flags=flags, workloads=workloads)


@asynccontextmanager
async def running(ca, directory, /, clock=None, **web):
    workloads = {"web": {"socket": str(directory / "web"), **web}, "db": {"socket": str(directory / "db")}}
    with serving(ca) as address:
        settings = settings_of(workloads, address)
        machine = Machine(Runtime(clock or SystemClock()), configure_logs=lambda _: None)
        agent = Agent(lambda: settings, {}, machine)
        task = asyncio.create_task(agent.run(settings))
        try:
            await until(lambda: agent.identities.leaves and agent.is_ready() and (directory / "db").exists())
            yield agent
        finally:
            agent.stop()
            await task


async def until(holds):
    await asyncio.to_thread(wait_for, "a change in the agent", lambda: holds() or None)


def listens(port):
    with socket.socket() as probe:
        return probe.connect_ex((LOOPBACK, port)) == 0
