"""Rotations between all kinds of CAs on a real server, verified by openssl and handshakes, with their cleanup."""

from __future__ import annotations

import asyncio
import itertools
from datetime import timedelta
from pathlib import Path

import pytest

from caserver.server.operations.ca import (
    IssuedLeaf,
)
from caserver.server.raft.ports import Leadership
from caserver.server.state.stored.model import CARoot, CAState
from tests.testkit.judges.faults import degraded
from tests.testkit.keys import key_pem
from tests.testkit.programs import openssl
from tests.testkit.programs.openbao import Server
from tests.testkit.programs.vault import VaultLab
from tests.testkit.programs.vault_programs import both_programs
from tests.testkit.rigs.nodes import (
    CLUSTER_ID,
)
from tests.testkit.rigs.vault_leader import leading, matrix
from tests.testkit.traffic.handshake import Proxy, shake
from tests.testkit.waiting import HANG_LIMIT

pytestmark = pytest.mark.slow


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
        assert degraded(leader.authority) == {}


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
            await asyncio.wait_for(leader.log.changed(renewed, False), HANG_LIMIT)
        assert leader.active.signing_key_id != signer
        assert (await leader.sign()).epoch == leader.log.state.ca_epoch
