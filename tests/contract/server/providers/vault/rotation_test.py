"""Rotations between all kinds of CAs on a real server, verified by openssl and handshakes, with their cleanup."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from secrets import token_hex

import pytest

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
from tests.testkit.keys import key_pem
from tests.testkit.programs import openssl
from tests.testkit.programs.openbao import Server, unique
from tests.testkit.programs.vault import THREADS, VaultLab
from tests.testkit.programs.vault_programs import both_programs
from tests.testkit.rigs.assembled import assembled
from tests.testkit.rigs.in_process import SteppedClock
from tests.testkit.rigs.nodes import (
    CLUSTER_ID,
    KEYRING,
    TRUST_DOMAIN,
    csr_for,
    initial_configuration,
    operator_root,
)
from tests.testkit.traffic.handshake import Proxy, shake

pytestmark = pytest.mark.slow

WITHIN = 60.0  # seconds of real time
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
        assert root is not None, self.authority.degraded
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
            pending = await asyncio.wait_for(self.log.changed(_pending, pending), WITHIN)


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
        await asyncio.wait_for(log.changed(_root, None), WITHIN)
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


def every_pair(names: list[str]) -> list[str]:
    """Return a sequence that contains each pair once, except pairs of built-in CAs."""
    left = {name: [other for other in names if other != name and "vault" in f"{name} {other}"] for name in names}
    walk, stack = list[str](), [names[0]]
    while stack:
        if left[stack[-1]]:
            stack.append(left[stack[-1]].pop())
        else:
            walk.append(stack.pop())
    return walk[::-1]


def assert_accepted(
    directory: Path, step: str, *, before: tuple[CARoot, IssuedLeaf], after: tuple[CARoot, IssuedLeaf]
) -> None:
    """Verify old and new leaves with old and new trust bundles."""
    (old_root, old_leaf), (new_root, new_leaf) = before, after
    both = old_root.pem + new_root.pem
    for name, leaf, bundle in (
        ("the new leaf under the old root", new_leaf, old_root.pem),
        ("the new leaf under the new root", new_leaf, new_root.pem),
        ("the old leaf under the old root", old_leaf, old_root.pem),
        ("the old leaf under both roots", old_leaf, both),
    ):
        assert openssl.accepts(directory, leaf.chain_pem, bundle), f"{step}: openssl refuses {name}"
    key = key_pem("ec-256")
    newcomer = Proxy(new_leaf.chain_pem, key, both)
    for other in (Proxy(old_leaf.chain_pem, key, old_root.pem), Proxy(new_leaf.chain_pem, key, new_root.pem)):
        seen = (new_leaf.service_uri,)
        assert [tuple(each) for each in shake(newcomer, other)] == [seen, seen], step
        assert [tuple(each) for each in shake(other, newcomer)] == [seen, seen], step


@pytest.mark.timeout(600)
async def test_every_rotation_keeps_connections_working_and_cleans_up(vault: VaultLab, tmp_path: Path) -> None:
    configurations = matrix(vault.server)
    walk = every_pair(list(configurations))
    assert len(set(itertools.pairwise(walk))) == len(walk) - 1 == 3 * 5 + 3 * 3
    async with leading(vault) as leader:
        for present, wanted in itertools.pairwise(walk):
            before = leader.active, await leader.sign()
            changed = await leader.put(configurations[wanted])
            after = leader.active, await leader.sign()
            step = f"{present} -> {wanted}"
            assert changed.rotated == (before[0].id != after[0].id), step
            assert changed.rotated != ({present, wanted} == {"vault B", "vault B elsewhere"}), step
            assert_accepted(tmp_path, step, before=before, after=after)
        await leader.put(configurations["vault A"])
        await leader.clean_up()
        await leader.sign()
        signers = str(configurations["vault A"]["IntermediatePKIPath"])
        name = f"caserver-{CLUSTER_ID}-{leader.active.epoch}"
        assert ours(vault.server, signers) == {signers: [name]}
        assert vault.server.ask("LIST", f"{signers}/roles")["keys"] == [name]
        assert leader.authority.degraded == ()


def ours(server: Server, signers: str) -> dict[str, list[str]]:
    """Return the names of the cluster's keys by path, and check that each key has one issuer.

    Other paths are ignored, because other tests leave engines of the same cluster there.
    """
    found: dict[str, list[str]] = {}
    for path in server.mounts():
        if path not in {signers, f"{signers}-other"}:
            continue
        names = {key: str(facts["key_name"]) for key, facts in server.keys_of(path).items()}
        mine = sorted(name for name in names.values() if CLUSTER_ID in name)
        if mine:
            found[path] = mine
            assert len(server.issuers(path)) == len(names)
    return found


@pytest.mark.parametrize("lost", ["issuer", "mount"])
@both_programs
async def test_a_removed_issuer_is_replaced(vault: VaultLab, lost: str) -> None:
    configuration = matrix(vault.server)["vault A"]
    path = str(configuration["IntermediatePKIPath"])
    async with leading(vault) as leader:
        await leader.put(configuration)
        signer, epoch = leader.active.signing_key_id, leader.log.state.ca_epoch
        if lost == "mount":
            vault.server.ask("DELETE", f"sys/mounts/{path}")
        else:
            for issuer in vault.server.issuers(path):
                vault.server.ask("DELETE", f"{path}/issuer/{issuer}")
        leader.clock.step(timedelta(seconds=60))

        def renewed(state: CAState, _leadership: Leadership) -> bool:
            return state.ca_epoch > epoch

        while not renewed(leader.log.state, leader.log.leadership):
            await asyncio.wait_for(leader.log.changed(renewed, False), WITHIN)
        assert leader.active.signing_key_id != signer
        assert (await leader.sign()).epoch == leader.log.state.ca_epoch
