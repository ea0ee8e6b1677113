"""Restores between CAs in Vault and the built-in one: leaves are signed afterwards, and nothing is left behind."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from caserver.common.environment import SystemEntropy
from caserver.errors import CaserverError, InvalidConfig
from caserver.server.acl.permissions import Caller
from caserver.server.node.snapshots import Backups
from caserver.server.operations.ca import DistrustRoot, IssuedLeaf, RevocationStep, Revoke, WithdrawRoot
from caserver.server.providers.vault.factory import VaultFactory
from caserver.server.providers.vault.settings import VaultLocal
from caserver.server.state.stored.model import CARoot, CAState, Stolen
from tests.testkit.judges.faults import degraded
from tests.testkit.programs import openssl
from tests.testkit.programs.openbao import Server, unique
from tests.testkit.programs.vault import THREADS, VaultLab
from tests.testkit.rigs.in_process import InProcessCluster, Member, in_process_cluster
from tests.testkit.waiting import HANG_LIMIT

RETRY = 0.1  # seconds


def at_vault(server: Server, root: str, intermediate: str) -> dict[str, object]:
    return {
        "Address": server.address,
        "Token": server.token,
        "RootPKIPath": root,
        "IntermediatePKIPath": intermediate,
    }


@dataclass(frozen=True, slots=True)
class Rig:
    """Three servers and the follower that the test uses."""

    cluster: InProcessCluster
    through: Member
    backups: Backups

    @property
    def state(self) -> CAState:
        return self.through.state

    @property
    def active(self) -> CARoot:
        root = self.state.active_root
        assert root is not None
        return root

    @property
    def key_name(self) -> str:
        """The name of the active intermediate key in Vault."""
        return f"caserver-{self.state.cluster_id}-{self.active.epoch}"

    async def put(self, config: Mapping[str, object], **changes: object) -> None:
        await self.cluster.configure(config, through=self.through, **changes)

    async def save(self) -> bytes:
        return b"".join(await self.backups.save(self.state))

    async def restore(self, data: bytes) -> None:
        index, _ = await self.backups.restore(Caller(source="test"), data)
        await self.cluster.everywhere(lambda state: state.index >= index)

    async def sign_eventually(self) -> IssuedLeaf:
        """Issue a leaf; the leader may first have to create the issuer again."""

        async def repeat() -> IssuedLeaf:
            while True:
                try:
                    return await self.through.sign()
                except CaserverError, AssertionError:
                    await asyncio.sleep(RETRY)

        return await asyncio.wait_for(repeat(), HANG_LIMIT)

    async def cleaned_up(self) -> None:
        """Wait until former providers are cleaned up."""
        self.cluster.clock.step(timedelta(seconds=100))
        await self.cluster.everywhere(lambda state: not state.cleanups)

    async def healthy(self) -> None:
        """Wait until the leader is healthy. A step of the clock during a health check looks like a timeout."""

        async def repeat() -> None:
            while degraded((await self.cluster.leader()).authority):
                self.cluster.clock.step(timedelta(seconds=20))
                await asyncio.sleep(RETRY)

        await asyncio.wait_for(repeat(), HANG_LIMIT)


@asynccontextmanager
async def rigged(lab: VaultLab) -> AsyncIterator[Rig]:
    def external(clock: Any) -> dict[str, Any]:
        return {
            "vault": VaultFactory(
                VaultLocal(), clock=clock, entropy=SystemEntropy(), workers=lab.workers, pool_size=THREADS
            )
        }

    async with in_process_cluster(external=external) as cluster:
        await cluster.everywhere(lambda state: state.active_root is not None)
        leader = await cluster.leader()
        through = next(member for member in cluster.running if member is not leader)
        yield Rig(cluster, through, through.server.node.backups)


def keys_of(server: Server, cluster_id: str | None) -> dict[str, list[str]]:
    """Return the names of the cluster's keys in Vault by intermediate path."""
    assert cluster_id is not None
    found = {
        path: sorted(str(facts["key_name"]) for facts in server.keys_of(path).values())
        for path in server.mounts()
        if path.startswith("intermediate")
    }
    mine = {path: [name for name in names if cluster_id in name] for path, names in found.items()}
    return {path: names for path, names in mine.items() if names}


# The CA in the snapshot, the CA at the restore, and whether Vault is cleaned up before it.
CASES = {
    "same CA": ("A", "A", False),
    "same CA, after cleanup": ("A", "A", True),
    "other intermediate path": ("A", "A at another path", True),
    "other root": ("A", "B", False),
    "other root, after cleanup": ("A", "B", True),
    "other root and path": ("A", "B at another path", False),
    "from built-in": ("built-in", "A", False),
    "to built-in": ("A", "built-in", True),
}


@pytest.mark.parametrize("case", CASES)
async def test_a_restore_brings_the_ca_back_and_leaves_nothing_in_vault(
    vault: VaultLab, tmp_path: Path, case: str
) -> None:
    first, second, signers = unique("root"), unique("root"), unique("intermediate")
    configurations = {
        "A": at_vault(vault.server, first, signers),
        "B": at_vault(vault.server, second, signers),
        "A at another path": at_vault(vault.server, first, f"{signers}-other"),
        "B at another path": at_vault(vault.server, second, f"{signers}-other"),
        "built-in": {},
    }
    before, after, clean = CASES[case]
    async with rigged(vault) as rig:
        await rig.put(configurations[before])
        saved, root = await rig.save(), rig.active
        await rig.put(configurations[after], LeafCertTTL="24h")
        if clean:
            await rig.cleaned_up()
        await rig.through.sign()
        await rig.restore(saved)
        leaf = await rig.sign_eventually()

        assert (leaf.root_id, rig.active.id) == (root.id, root.id)
        assert openssl.accepts(tmp_path, leaf.chain_pem, root.pem)
        await rig.cleaned_up()
        assert (await rig.through.sign()).epoch == rig.state.ca_epoch
        assert keys_of(vault.server, rig.state.cluster_id) == (
            {} if before == "built-in" else {signers: [rig.key_name]}
        )
        await rig.healthy()


async def test_a_pending_cleanup_in_a_snapshot_does_not_remove_the_active_issuer(
    vault: VaultLab, tmp_path: Path
) -> None:
    first, second, signers = unique("root"), unique("root"), unique("intermediate")
    here, there = (at_vault(vault.server, root, signers) for root in (first, second))
    async with rigged(vault) as rig:
        await rig.put(here)
        await rig.put(there)
        saved = await rig.save()
        assert rig.state.cleanups  # of the first root
        await rig.put(here)
        await rig.restore(saved)
        await rig.restore(saved)
        leaf = await rig.sign_eventually()
        assert openssl.accepts(tmp_path, leaf.chain_pem, rig.active.pem)
        await rig.cleaned_up()
        assert (await rig.through.sign()).epoch == rig.state.ca_epoch
        assert keys_of(vault.server, rig.state.cluster_id) == {signers: [rig.key_name]}


async def test_a_revocation_keeps_a_root_in_vault_and_says_when_the_leaves_expire(vault):
    async with rigged(vault) as rig:
        await rig.put(at_vault(vault.server, unique("root"), unique("intermediate")))
        leaf, root = await rig.sign_eventually(), rig.active

        request = Revoke(Stolen("service", leaf.service))
        report = await rig.through.server.node.leader.execute(Caller(source="test"), request)

        assert (rig.active.id, root.id in report.root_ids) == (root.id, False)
        assert 0 <= report.valid_until - leaf.not_after <= 60


async def test_after_a_stolen_server_nothing_needs_the_former_token_or_root_in_vault(vault, tmp_path):
    """Steps 6 and 7 of stolen-server.md."""
    server, path, signers = vault.server, unique("root"), unique("intermediate")
    policy = 'path "*" { capabilities = ["create", "read", "update", "delete", "list", "sudo"] }'
    stolen, new = (at_vault(server, path, signers) | {"Token": server.restricted_token(policy)} for _ in range(2))
    async with rigged(vault) as rig:
        await rig.put(stolen)
        leaf, execute = await rig.sign_eventually(), rig.through.server.node.leader.execute

        await rig.put(new)
        server.ask("POST", "auth/token/revoke", {"token": stolen["Token"]})
        issuer = server.ask("POST", f"{path}/root/rotate/internal", {"common_name": "next", "ttl": "87600h"})
        server.ask("POST", f"{path}/config/issuers", {"default": issuer["issuer_id"]})
        await execute(Caller(source="test"), Revoke(Stolen("all"), leave_root=True))
        await rig.cleaned_up()
        await execute(Caller(source="test"), Revoke(None, RevocationStep.WITHDRAW, force=True))
        await rig.cluster.everywhere(lambda state: len(state.roots) == 1)

        assert not openssl.accepts(tmp_path, leaf.chain_pem, rig.active.pem)
        assert openssl.accepts(tmp_path, (await rig.sign_eventually()).chain_pem, rig.active.pem)
        assert keys_of(server, rig.state.cluster_id) == {signers: [rig.key_name]}


async def test_a_withdrawn_root_in_vault_stays_away_and_the_present_issuer_stays(vault, tmp_path):
    signers = unique("intermediate")
    stolen, present = (at_vault(vault.server, unique("root"), signers) for _ in range(2))
    async with rigged(vault) as rig:
        await rig.put(stolen)
        saved, root_id = await rig.save(), rig.active.id
        await rig.put(present)
        root = rig.active
        for request in (DistrustRoot(root_id=root_id), WithdrawRoot(root_id)):
            await rig.through.server.node.leader.execute(Caller(source="test"), request)

        await rig.restore(saved)
        await rig.cleaned_up()

        assert [each.id for each in rig.state.roots] == [root.id]
        assert openssl.accepts(tmp_path, (await rig.through.sign()).chain_pem, root.pem)
        assert keys_of(vault.server, rig.state.cluster_id) == {signers: [rig.key_name]}
        with pytest.raises(InvalidConfig, match="is distrusted"):
            await rig.put(stolen)
