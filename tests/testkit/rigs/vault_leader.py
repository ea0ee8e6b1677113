"""A leader in this process that rotates between CAs on a real Vault server."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from datetime import timedelta
from secrets import token_hex

from caserver.common.environment import InlineWorkers, SystemEntropy
from caserver.common.text.fields import Secret
from caserver.server.acl.permissions import Caller
from caserver.server.authority.authority import Authority
from caserver.server.authority.dispatch import Dispatcher
from caserver.server.operations.ca import (
    ChangeConfiguration,
    IssuedLeaf,
    LeavesSigned,
    Plan,
    PlannedRequest,
    SignLeaves,
)
from caserver.server.providers.builtin.factory import BuiltinFactory
from caserver.server.providers.vault.factory import VaultFactory
from caserver.server.providers.vault.settings import VaultLocal
from caserver.server.raft.ports import Leadership
from caserver.server.state.stored.model import CARoot, CAState
from tests.testkit.doubles.fakes import FakeLog
from tests.testkit.judges.faults import degraded
from tests.testkit.programs.openbao import Server, unique
from tests.testkit.programs.vault import THREADS, VaultLab
from tests.testkit.rigs.assembled import assembled
from tests.testkit.rigs.in_process import SteppedClock
from tests.testkit.rigs.nodes import KEYRING, TRUST_DOMAIN, csr_for, initial_configuration, operator_root
from tests.testkit.waiting import HANG_LIMIT

UNLIMITED = {"CSRMaxPerSecond": 0}


def _root(state: CAState, _leadership: Leadership) -> str | None:
    return None if state.active_root is None else state.active_root.id


def _pending(state: CAState, _leadership: Leadership) -> int:
    return len(state.cleanups)


@dataclass(frozen=True, slots=True)
class Leader:
    """A leader with both providers."""

    log: FakeLog
    authority: Authority
    clock: SteppedClock
    dispatcher: Dispatcher

    @property
    def active(self) -> CARoot:
        root = self.log.state.active_root
        assert root is not None, degraded(self.authority)
        return root

    async def put(self, config: Mapping[str, object]) -> Plan:
        provider = "vault" if "Address" in config else "consul"
        body = json.dumps({"Provider": provider, "Config": {**config, **UNLIMITED}})
        answer = await self.dispatcher.execute(Caller(request_id=token_hex()), ChangeConfiguration(body=Secret(body)))
        assert isinstance(answer, Plan)
        return answer

    async def change(self, request: PlannedRequest) -> Plan:
        return await self.dispatcher.execute(Caller(request_id=token_hex()), request)

    async def sign(self, service: str = "web") -> IssuedLeaf:
        answer = await self.authority.handlers[SignLeaves](Caller(), SignLeaves((csr_for(service),)))
        assert isinstance(answer, LeavesSigned)
        (leaf,) = answer.results
        assert isinstance(leaf, IssuedLeaf), leaf
        return leaf

    async def clean_up(self) -> None:
        """Advance the clock to the cleanup of former providers, and wait for it."""
        self.clock.step(timedelta(seconds=100))
        pending = _pending(self.log.state, self.log.leadership)
        while pending:
            pending = await asyncio.wait_for(self.log.changed(_pending, pending), HANG_LIMIT)


@asynccontextmanager
async def leading(lab: VaultLab) -> AsyncIterator[Leader]:
    clock, entropy, log = SteppedClock(), SystemEntropy(), FakeLog()
    vault = VaultFactory(VaultLocal(), clock=clock, entropy=SystemEntropy(), workers=lab.workers, pool_size=THREADS)
    built = assembled(
        log,
        keyring=KEYRING,
        clock=clock,
        entropy=entropy,
        providers={"consul": BuiltinFactory(clock, entropy, InlineWorkers()), "vault": vault},
        initial=initial_configuration(),
    )
    authority = built.authority
    running = asyncio.ensure_future(authority.run())
    guarding = asyncio.ensure_future(authority.clock_guard.watch(lambda: asyncio.sleep(0, result=False)))
    try:
        await asyncio.wait_for(log.changed(_root, None), HANG_LIMIT)
        yield Leader(log, authority, clock, built.dispatcher)
    finally:
        for task in (running, guarding):
            task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await task


def matrix(server: Server, *, trust_domain: str = TRUST_DOMAIN) -> dict[str, dict[str, object]]:
    """Return the configurations for the rotations."""
    first, second, signers = unique("root"), unique("root"), unique("intermediate")
    server.mount(second)
    server.ask(
        "POST", f"{second}/root/generate/internal", {"common_name": "Our Root", "key_type": "rsa", "ttl": "50000h"}
    )
    access_to = {"Address": server.address, "Token": server.token}
    return {
        "generated": {},
        "own EC": operator_root("ec-384", trust_domain=trust_domain),
        "own RSA": operator_root("rsa-2048", trust_domain=trust_domain),
        "vault A": {**access_to, "RootPKIPath": first, "IntermediatePKIPath": signers},
        "vault B": {**access_to, "RootPKIPath": second, "IntermediatePKIPath": signers},
        "vault B elsewhere": {**access_to, "RootPKIPath": second, "IntermediatePKIPath": f"{signers}-other"},
    }
