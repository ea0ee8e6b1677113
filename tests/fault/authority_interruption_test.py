"""A leader that dies or is deposed at any step of its work leaves the old CA or the new one, never a mix."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable

import pytest

from caserver.errors import CaserverError, CommitUnknown
from caserver.server.acl.permissions import Caller
from caserver.server.operations.ca import (
    DistrustRoot,
    InstallChain,
    IssuedLeaf,
    MakeCSR,
    Plan,
    PlannedRequest,
    RotateRoot,
    UndoRotation,
)
from caserver.server.state.stored.commands import ActivateRoot, Initialize, SetConfiguration, SetIntermediate
from tests.testkit.builders.company import Company
from tests.testkit.builders.opened_keys import open_root_key
from tests.testkit.doubles.external import FakeVault
from tests.testkit.doubles.fakes import FakeLog, Killed, ManualClock, Tripwire, settle
from tests.testkit.judges.faults import degraded
from tests.testkit.rigs.nodes import KEYRING, Node, active, build_node, operator_root, running, why_not

VAULT_A, VAULT_B = (
    {
        "Address": "https://vault:8200",
        "Token": "s.t",
        "RootPKIPath": f"root-{name}",
        "IntermediatePKIPath": "inter",
        "CSRMaxPerSecond": 0,
    }
    for name in "ab"
)
ROTATION = {**operator_root("ec-256"), "CSRMaxPerSecond": 0}
Wanted = dict[str, object] | PlannedRequest
COMPANY = Company.root(ManualClock().now())
SIGNED = InstallChain("")  # gets the chain for the CSR of the cluster
CHANGES: dict[str, tuple[Wanted, Wanted]] = {  # the present configuration, and the new one or a request
    "another root": ({}, ROTATION),
    "another lifetime": ({}, {"LeafCertTTL": "24h", "CSRMaxPerSecond": 0}),
    "to Vault": ({}, VAULT_A),
    "from Vault": (VAULT_A, ROTATION),
    "another root in Vault": (VAULT_A, VAULT_B),
    "another intermediate in Vault": (VAULT_A, {**VAULT_A, "PrivateKeyBits": 384}),
    "undo": (VAULT_A, UndoRotation()),
    "distrust": ({}, DistrustRoot()),
    "to a company's root": ({}, SIGNED),
    "another intermediate of the company": (SIGNED, SIGNED),
    "from a company's root": (SIGNED, RotateRoot()),
}
REQUEST_ID = "c0ffee"
STEPS_MAX = 80
CLEANED_UP = 300  # seconds until all cleanups are done
Disturbance = Callable[[Node, Node], None]  # of leader and follower


def depose(_leader: Node, follower: Node) -> None:
    follower.log.become_leader()


def depose_briefly(leader: Node, _follower: Node) -> None:
    leader.log.step_down()
    asyncio.get_running_loop().call_soon(leader.log.become_leader)


async def put(node: Node, config: Wanted) -> Plan:
    if isinstance(config, PlannedRequest):
        return await node.change(config, REQUEST_ID)
    provider = "vault" if "Address" in config else "consul"
    return await node.configure(config, provider=provider, request_id=REQUEST_ID)


async def signed(node: Node) -> InstallChain:
    return InstallChain(COMPANY.sign((await node.execute(Caller(), MakeCSR())).csr) + COMPANY.pem)


async def check_whole(node: Node, leaves: list[IssuedLeaf]) -> None:
    """Check the invariants after an interruption, once there is a leader again."""
    state = node.state
    assert state.change is None
    assert degraded(node.authority) == {}
    for root in state.roots:
        assert (open_root_key(root, KEYRING) is None) == (root.provider == "vault" or root.distrusted_at is not None)
    for leaf in leaves:
        issuer = state.root(leaf.root_id)
        assert issuer is not None, "a root was lost"
        assert why_not(leaf, issuer.pem, node.clock.now()) is None
    (fresh,) = await node.sign("after")
    assert fresh.root_id == active(node).id
    for root in state.roots:
        assert why_not(fresh, root.pem, node.clock.now()) is None


async def every_step(attempt: Callable[[int], Awaitable[bool]]) -> int:
    """Interrupt every step, and return their number."""
    for ahead in range(1, STEPS_MAX):
        if not await attempt(ahead):
            return ahead - 1
    pytest.fail("the operation never ended")


async def interrupted_change(ahead: int, change: str, disturb: Disturbance | None) -> bool:
    """Disturb the leader at step ``ahead`` of a change; None kills it. Return False if there is no such step."""
    clock, log = ManualClock(), FakeLog("a", tripwire=Tripwire())
    server = FakeVault(clock)
    a = build_node(log, clock=clock, server=server)
    b = build_node(log.elsewhere("b"), clock=clock, seed=2, server=server)
    present, wanted = CHANGES[change]
    async with running(a), running(b):
        if present is SIGNED:
            await a.change(await signed(a))
        elif present:
            await a.configure(present, provider="vault")
        wanted = await signed(a) if wanted is SIGNED else wanted
        leaves, old, epoch, roots = await a.sign("web", "db"), active(a), a.state.ca_epoch, len(a.state.roots)
        server.step = log.tripwire.step
        log.tripwire.arm(ahead, None if disturb is None else lambda: disturb(a, b))
        with contextlib.suppress(Killed, CaserverError):
            await asyncio.ensure_future(put(a, wanted))
        server.step = lambda _: None
        if not log.tripwire.sprung:
            return False
        if disturb is None:
            await a.stop()
            assert len(b.state.roots) == roots or active(b).id != old.id, "a new root is listed, but not active"
            b.log.become_leader()
        await settle()
        leader = b if b.log.leadership.is_leader else a
        await check_whole(leader, leaves)
        record = leader.state.requests.get(REQUEST_ID)
        assert record is None or not record.result.startswith("aborted"), "the change was aborted"

        await put(leader, wanted)  # the caller repeats its request, like a follower
        effects = [
            each for each in leader.log.applied() if isinstance(each, ActivateRoot | SetConfiguration | SetIntermediate)
        ]
        assert [each.request_id for each in effects].count(REQUEST_ID) == 1
        assert leader.state.ca_epoch > epoch or change == "another lifetime"
        await clock.advance(CLEANED_UP)
        await check_whole(leader, leaves)
        assert leader.state.cleanups == ()
        issuer = dict(active(leader).backend)
        assert server.issuers == ({(issuer["path"], int(issuer["epoch"]))} if issuer else set())
        return True


@pytest.mark.parametrize("change", CHANGES)
async def test_a_change_happens_once_although_the_leader_is_killed_at_any_step(change: str) -> None:
    steps = await every_step(lambda ahead: interrupted_change(ahead, change, None))
    assert steps >= {"another lifetime": 3, "another intermediate of the company": 10}.get(change, 12)


@pytest.mark.parametrize("disturb", [depose, depose_briefly])
@pytest.mark.parametrize("change", ["another root", "another root in Vault"])
async def test_a_change_happens_once_although_the_leader_is_deposed_at_any_step(
    change: str, disturb: Disturbance
) -> None:
    assert await every_step(lambda ahead: interrupted_change(ahead, change, disturb)) >= 12


async def interrupted_start(ahead: int) -> bool:
    """Kill the first leader at step ``ahead`` of the initialization."""
    clock = ManualClock()
    log = FakeLog("a", tripwire=Tripwire())
    a, b = build_node(log, clock=clock), build_node(log.elsewhere("b"), clock=clock, seed=2)
    log.tripwire.arm(ahead)
    a.start()
    await settle()
    await a.stop()
    if not log.tripwire.sprung:
        return False
    async with running(b):
        b.log.become_leader()
        await settle()
        assert len(b.log.applied(Initialize)) == 1
        assert len(b.state.roots) == 1
        await check_whole(b, [])
        return True


async def test_the_next_leader_finishes_an_initialization_interrupted_at_any_step() -> None:
    assert await every_step(interrupted_start) >= 8


def held_up(server: FakeVault, step: str) -> asyncio.Event:
    """Let only the next request of this name wait for the event."""
    event = asyncio.Event()

    def hold(label: str) -> None:
        if label == step:
            server.step, server.hang = lambda _: None, event
            asyncio.get_running_loop().call_soon(
                asyncio.get_running_loop().call_soon, lambda: setattr(server, "hang", None)
            )

    server.step = hold
    return event


async def test_a_deposed_leader_does_not_create_again_what_its_successor_removed() -> None:
    clock = ManualClock()
    log = FakeLog("a")
    server = FakeVault(clock)
    a = build_node(log, clock=clock, server=server)
    b = build_node(log.elsewhere("b"), clock=clock, seed=2, server=server)
    async with running(a), running(b):
        await a.configure(VAULT_A, provider="vault")
        assert b.authority.clock_guard.fault() is None  # it observes its clock from now on
        await clock.advance(CLEANED_UP)
        event = held_up(server, "vault make intermediate")
        call = asyncio.ensure_future(put(a, VAULT_B))
        await settle()
        b.log.become_leader()
        await settle()
        assert dict(active(b).backend)["epoch"] == "3"
        await b.configure(VAULT_A, provider="vault")
        await clock.advance(30)  # less than the timeout of the provider calls
        (standing,) = server.issuers
        event.set()
        await settle()
        assert server.issuers == {standing}
        with pytest.raises(CommitUnknown, match="stopped leading"):
            await call


async def test_a_leader_without_a_majority_removes_nothing() -> None:
    clock = ManualClock()
    server = FakeVault(clock)
    a = build_node(FakeLog("a"), clock=clock, server=server)
    async with running(a):
        await a.configure(VAULT_A, provider="vault")
        await clock.advance(CLEANED_UP)
        await a.configure(ROTATION)
        standing = server.issuers
        a.log.unproven = True
        await clock.advance(CLEANED_UP)
        assert server.issuers == standing
        a.log.unproven = False
        await clock.advance(CLEANED_UP)
        assert server.issuers == set()


async def test_a_dead_leader_writes_nothing() -> None:
    log = FakeLog("a", tripwire=Tripwire())
    async with running(build_node(log)) as a:
        log.tripwire.arm(5)
        with pytest.raises(Killed):
            await a.configure(ROTATION)
        entries = len(log.entries)
        await a.clock.advance(3600)
        assert len(log.entries) == entries
