"""An authority that has the provider of ``doubles/key_device.py``."""

from __future__ import annotations

from contextlib import asynccontextmanager

from caserver.common.environment import InlineWorkers
from caserver.server.providers.builtin.factory import BuiltinFactory
from tests.testkit.doubles.fakes import FakeLog, ManualClock, SeededEntropy
from tests.testkit.doubles.key_device import PIN, KeyDevice
from tests.testkit.rigs.nodes import active, build_node, running, why_not

CONFIG = {"Slot": "one", "PIN": PIN, "CSRMaxPerSecond": 0}


def providers(device):
    return {"consul": BuiltinFactory(device.clock, SeededEntropy(5), InlineWorkers()), "device": device}


@asynccontextmanager
async def with_device(**config):
    """Yield a server that has rotated from the built-in provider to the device, the device, and the first root."""
    device = KeyDevice(ManualClock())
    async with running(build_node(FakeLog(), clock=device.clock, providers=providers(device))) as node:
        first = active(node)
        assert (await node.configure({**CONFIG, **config}, provider="device")).rotated
        yield node, device, first


async def accepted_by(node, *roots):
    (leaf,) = await node.sign("web")
    return all(why_not(leaf, root.pem, node.clock.now()) is None for root in roots)
