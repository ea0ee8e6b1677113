"""Times at which the health of the provider is checked."""

from __future__ import annotations

import pytest

from caserver.errors import CaserverError, ProviderRefused
from tests.testkit.doubles.external import FakeVault
from tests.testkit.doubles.fakes import FakeLog, ManualClock
from tests.testkit.rigs.nodes import build_node, initial_configuration, running

VAULT = {
    "Address": "https://vault:8200",
    "Token": "s.token",
    "RootPKIPath": "root-a",
    "IntermediatePKIPath": "inter-a",
    "CSRMaxPerSecond": 0,
}
SOON = 2.0  # seconds; the next regular check is due after thirty


async def test_a_failed_signature_leads_to_a_check_that_replaces_a_missing_intermediate() -> None:
    clock = ManualClock()
    server = FakeVault(clock)
    node = build_node(FakeLog(), clock=clock, server=server, initial=initial_configuration())
    async with running(node):
        await node.configure(VAULT, provider="vault")
        await node.clock.advance(95)
        server.signers["inter-a"].clear()
        await node.clock.advance(SOON)
        assert server.issuers == set()  # not checked yet
        with pytest.raises(CaserverError):
            await node.sign("web")
        await node.clock.advance(SOON)
        assert await node.sign("web")


async def test_many_failed_signatures_cause_at_most_one_check_per_second() -> None:
    clock = ManualClock()
    server = FakeVault(clock)
    node = build_node(FakeLog(), clock=clock, server=server, initial=initial_configuration())
    async with running(node):
        await node.configure(VAULT, provider="vault")
        await node.clock.advance(95)
        node.external.failures["sign_leaves"] = ProviderRefused("permission denied")
        checks: list[str] = []
        server.step = lambda step: checks.extend([step] if step == "vault check health" else [])
        for _ in range(40):
            with pytest.raises(AssertionError, match="permission denied"):
                await node.sign("web")
            await node.clock.advance(0.1)
        assert 1 <= len(checks) <= 5
