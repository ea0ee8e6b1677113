"""A whole workload agent, and the CA that gets its reports."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager

import pytest

from caserver.client.client import ClientSettings
from caserver.client.runtime import Runtime
from caserver.host.workload.process import Agent, Machine
from caserver.host.workload.settings import read_settings
from tests.testkit.doubles.fake_ca import FakeCA, serving


class Rig:
    def __init__(self, ca, address):
        self.ca, self.address, self.ran, self.problem = ca, address, [], ""
        self.environ = {}

    async def execute(self, command):
        self.ran.append(command)
        return self.problem

    def made(self, workloads, **flags):
        settings = read_settings([], client=ClientSettings(self.address), workloads=workloads, flags=flags)
        machine = Machine(Runtime(self.ca.clock), execute=self.execute, configure_logs=lambda _: None)
        return Agent(lambda: settings, self.environ, machine), settings

    @asynccontextmanager
    async def running(self, **workloads):
        agent, settings = self.made(workloads)
        task = asyncio.create_task(agent.run(settings))
        try:
            yield agent
        finally:
            agent.stop()
            await task

    async def reported(self, service="web", **members):
        return await asyncio.to_thread(self.ca.reported, service, **members)


@pytest.fixture
def rig():
    ca = FakeCA()
    ca.window = 0.1
    ca.take_reports()
    with serving(ca) as address:
        yield Rig(ca, address)


def files(directory):
    return {"directory": str(directory), "exec": "true"}
