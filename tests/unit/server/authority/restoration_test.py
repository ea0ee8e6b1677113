"""A restore must not bring a cluster secret back that a server may have dropped."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from caserver.common.text.fields import Secret
from caserver.errors import InvalidArchive
from caserver.server.acl.permissions import Caller
from caserver.server.keys.keyring import Keyring
from caserver.server.operations.cluster import CommitRestore, StageRestore
from caserver.server.raft.ports import KeyReport
from caserver.server.state.machine.sealing import keys_in_state
from caserver.server.state.stored.commands import RestoreChunk, RestoreCommit
from tests.testkit.doubles.fakes import FakeLog
from tests.testkit.rigs.nodes import Node, build_node, running

OLD_SECRET, NEW_SECRET = b"o" * 32, b"n" * 32
CHANGING = Keyring([NEW_SECRET, OLD_SECRET])
NEW, OLD = CHANGING.key_ids
BOTH, ONLY_NEW = KeyReport((NEW, OLD), (NEW,)), KeyReport((NEW,), (NEW,))
CALLER = Caller(request_id="restore")
UNKNOWN = f"key {OLD}, and the keys of n2 are unknown"


async def backup_sealed_with(secret: bytes, log: FakeLog | None = None) -> bytes:
    """Initialize a CA, and return its backup."""
    async with running(build_node(log or FakeLog(), keyring=Keyring([secret]))) as node:
        return b"".join(await node.view.backups.save(node.state))


@asynccontextmanager
async def leader(log: FakeLog, n2: KeyReport | None) -> AsyncIterator[Node]:
    """Run a leader with both secrets. ``n2`` is the report of its peer; None if the peer is down."""
    log.elsewhere("n2")
    log.keys = {} if n2 is None else {"n2": n2}
    async with running(build_node(log, keyring=CHANGING, seed=2)) as node:
        yield node


@pytest.mark.parametrize(("n2", "reason"), [(None, UNKNOWN), (ONLY_NEW, f"key {OLD}, which n2 does not have")])
async def test_a_former_key_does_not_return_unless_every_server_reports_it(n2: KeyReport | None, reason: str) -> None:
    data, log = await backup_sealed_with(OLD_SECRET), FakeLog()
    async with leader(log, n2) as node:
        with pytest.raises(InvalidArchive, match=reason):
            await node.view.backups.restore(Caller(), data)
        with pytest.raises(InvalidArchive, match=reason):
            await node.view.backups.plan(data)
        assert not log.applied(RestoreChunk)

        log.keys = {"n2": BOTH}
        await node.view.backups.restore(Caller(), data)
        assert log.state.restored_index


@pytest.mark.parametrize(
    ("in_backup", "in_state"), [(NEW_SECRET, NEW_SECRET), (NEW_SECRET, OLD_SECRET), (OLD_SECRET, OLD_SECRET)]
)
async def test_a_stopped_server_blocks_no_backup_with_a_key_in_use(in_backup: bytes, in_state: bytes) -> None:
    data, log = await backup_sealed_with(in_backup), FakeLog()
    await backup_sealed_with(in_state, log)
    async with leader(log, None) as node:
        await node.view.backups.restore(Caller(), data)

    assert log.state.restored_index


@pytest.mark.parametrize("n2", [None, ONLY_NEW])
async def test_a_late_piece_of_an_abandoned_restore_does_not_reach_the_log(n2: KeyReport | None) -> None:
    """The state would refuse the piece, but each journal would keep it, and need its key at the next start."""
    log = FakeLog()
    async with leader(log, n2) as node:
        with pytest.raises(InvalidArchive, match=OLD):
            await node.execute(CALLER, StageRestore(1, Secret("piece"), (OLD,)))

    assert not log.applied(RestoreChunk)


async def test_the_pieces_of_a_restore_do_not_prove_that_a_stopped_server_has_their_key() -> None:
    log = FakeLog()
    async with leader(log, BOTH) as node:
        await node.execute(CALLER, StageRestore(0, Secret(""), (OLD,)))
        assert keys_in_state(log.state) == {NEW, OLD}
        log.keys = {}
        with pytest.raises(InvalidArchive, match=UNKNOWN):
            await node.execute(CALLER, CommitRestore(pieces=1, digest=""))

    assert not log.applied(RestoreCommit)
