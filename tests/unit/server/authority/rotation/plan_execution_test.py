"""A thousand random changes in random states: each does exactly what its plan said, and planning changes nothing.

Proxies that trust any listed root accept every new leaf, unless a change warned that they would not.
"""

from __future__ import annotations

import json
import random
from collections.abc import Callable
from copy import deepcopy

import pytest
from msgspec.structs import replace

from caserver.common.text.fields import Secret
from caserver.errors import CaserverError
from caserver.server.acl.permissions import Caller
from caserver.server.ca_settings.comparison import changes
from caserver.server.ca_settings.configuration import CAConfiguration
from caserver.server.operations.ca import (
    ChangeConfiguration,
    DistrustRoot,
    Effect,
    IssuedLeaf,
    LeavesSigned,
    Plan,
    PlannedRequest,
    RenewIntermediate,
    RootChange,
    RotateRoot,
    SignLeaves,
    UndoRotation,
)
from caserver.server.state.machine.expiry import may_prune
from caserver.server.state.stored.model import RootID
from tests.testkit.builders.formats import open_stored
from tests.testkit.doubles.external import FakeVault
from tests.testkit.doubles.fakes import ManualClock
from tests.testkit.rigs.nodes import DAY, KEYRING, TRUST_DOMAIN, Node, csr_for, leading_node, operator_root, why_not
from tests.testkit.seeds import seeded

CASES, RUNS = 1000, 40
NAMES_VARY = 100  # bytes in a certificate
CSRS = [csr_for(service) for service in ("web", "api", "db", "mail")]
VAULT = {"Address": "https://vault:8200", "Token": "s.t"}
ROOTS: tuple[dict[str, object], ...] = (
    {},
    operator_root("ec-256"),
    operator_root("ec-384"),
    operator_root("rsa-2048"),
    {"PrivateKey": operator_root("ec-256-b")["PrivateKey"]},
    {**VAULT, "RootPKIPath": "root-a", "IntermediatePKIPath": "inter-a"},
    {**VAULT, "RootPKIPath": "root-b", "IntermediatePKIPath": "inter-a"},
)
SETTINGS: dict[str, tuple[object, ...]] = {
    "LeafCertTTL": ("24h", "72h", "240h", "1m", None),
    "IntermediateCertTTL": ("8760h", "4000h"),
    "RootCertTTL": ("87600h", "50000h"),
    "PrivateKeyBits": (256, 384, None, 7),
    "CSRMaxPerSecond": (0, 0.05, 10),
    "RotationPeriod": ("100h",),
    "LeafDNSNames": (["{service}.mesh"], "{service}.a,{service}.b", None, "mesh"),
}


def random_request(chance: random.Random) -> PlannedRequest:
    if chance.random() < 0.2:
        return RotateRoot(without_cross_signing=chance.random() < 0.2)
    if chance.random() < 0.25:
        return chance.choice((UndoRotation, DistrustRoot, RenewIntermediate))()
    patch = chance.random() < 0.4
    config = {} if patch and chance.random() < 0.7 else dict(chance.choice(ROOTS))
    config |= {key: chance.choice(SETTINGS[key]) for key in chance.sample(sorted(SETTINGS), chance.randint(0, 3))}
    body: dict[str, object] = {"Config": config}
    if not patch or config.keys() & {"Address", "PrivateKey"}:
        body["Provider"] = "vault" if "Address" in config else "consul"
    if chance.random() < 0.1:
        body["ForceWithoutCrossSigning"] = True
    return ChangeConfiguration(body=Secret(json.dumps(body)), patch=patch)


def in_force(node: Node) -> CAConfiguration:
    assert node.state.configuration is not None
    return open_stored(node.state.configuration.stored, KEYRING)


def assert_as_planned(plan: RootChange | None, done: RootChange | None) -> None:
    assert (plan is None) == (done is None)
    if plan is None or done is None:
        return
    assert plan.to_root_id in {"", done.to_root_id}
    assert abs(plan.chain_bytes - done.chain_bytes) <= NAMES_VARY * done.chain_certificates
    assert replace(plan, to_root_id=done.to_root_id, chain_bytes=done.chain_bytes) == done


async def assert_done(node: Node, request: PlannedRequest, plan: Plan) -> Plan:
    before, root = in_force(node), node.state.active_root
    assert root is not None
    if plan.faults:
        index = node.state.index
        with pytest.raises(CaserverError) as caught:
            await node.change(request)
        assert (tuple(caught.value.detail.splitlines()), node.state.index) == (plan.faults, index)
        return plan
    done = await node.change(request)
    after = node.state.active_root
    assert after is not None
    assert_as_planned(plan.rotation, done.rotation)
    assert set(plan.warnings) <= set(done.warnings)
    same = replace(plan, index=done.index, modify_index=done.modify_index, warnings=done.warnings)
    assert replace(same, rotation=done.rotation) == done
    assert changes(before, in_force(node)) == plan.changes
    assert (after.id != root.id) == (plan.effect is Effect.ROTATE)
    assert (after.signing_key_id != root.signing_key_id) == (plan.effect in {Effect.RENEW, Effect.ROTATE})
    return done


async def assert_accepted(node: Node, chance: random.Random, behind: set[RootID]) -> None:
    """Issue leaves, and verify them with each root alone that is still needed, except those in ``behind``."""
    answer = await node.execute(Caller(), SignLeaves(tuple(chance.sample(CSRS, chance.randint(1, len(CSRS))))))
    assert isinstance(answer, LeavesSigned)
    leaves, now = [each for each in answer.results if isinstance(each, IssuedLeaf)], node.clock.now()
    trusted = [root for root in node.state.roots if root.id not in behind and not may_prune(root, int(now.timestamp()))]
    assert {why_not(leaf, root.pem, now) for root in trusted for leaf in leaves} <= {None}


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("seed", range(RUNS))
async def test_a_change_does_what_its_plan_said(seed: int) -> None:
    chance, clock = random.Random(seeded(seed)), ManualClock()
    server = FakeVault(clock)
    effects: Callable[[], object] = lambda: deepcopy((server.roots, server.signers, server.serials))  # noqa: E731
    behind = set[RootID]()  # only proxies with later roots accept new leaves
    async with leading_node(clock=clock, server=server) as node:
        for _ in range(CASES // RUNS):
            await assert_accepted(node, chance, behind)
            clock.jump(chance.choice((0, 3600, DAY, 9 * DAY)))  # the health checks of all this time would take too long
            await clock.advance(1)
            if server.roots and chance.random() < 0.1:
                server.new_root(chance.choice(sorted(server.roots)), TRUST_DOMAIN)
            request = random_request(chance)
            entries, calls, objects = len(node.log.entries), len(node.control.calls), effects()
            plan = await node.change(replace(request, dry_run=True))
            assert (len(node.log.entries), effects()) == (entries, objects)
            assert set(node.control.calls[calls:]) <= {"inspect"}
            done = await assert_done(node, request, plan)
            former = {root.id for root in node.state.roots if not root.active}
            behind = former if any("reject new leaves" in each for each in done.warnings) else behind & former
