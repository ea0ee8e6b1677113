"""Removed keys are erased from the files of all servers at once, not only at the next regular snapshot."""

from __future__ import annotations

import asyncio
import base64
from pathlib import Path

from caserver.common.environment import SystemClock, SystemEntropy
from caserver.server.internode.addresses import ServerAddress
from caserver.server.keys.keyring import Keyring
from caserver.server.keys.raft_keys import RaftKeys
from caserver.server.raft.ports import Committed, Leadership, Seals
from caserver.server.raft.thread import RaftSettings, RaftThread
from caserver.server.state.machine.sealing import erases
from caserver.server.state.machine.state_machine import CAStateMachine
from caserver.server.state.stored.commands import (
    AbortChange,
    ActivateRoot,
    BeginChange,
    Command,
    Initialize,
    PruneRoots,
)
from caserver.server.state.stored.model import CAState, Index, RootID, StoredConfiguration
from caserver.server.state.stored.results import Applied, Result
from tests.testkit.builders.states import CLUSTER_ID, DAY, HMAC_KEY, NOW, ROOT_IDS, new_root, stored
from tests.testkit.waiting import HANG_LIMIT

Node = RaftThread[Command, CAState, Result]
NAMES = ("a", "b", "c")
MULTIPLIER = 4  # prevents elections on a busy machine
ROOT_KEY, ABORTED_KEY = b"sealed key of the first root", b"sealed key of an aborted change"


def _leads(_: CAState, leadership: Leadership) -> bool:
    return leadership.is_leader


def _index(state: CAState, _: Leadership) -> Index:
    return state.index


async def started(directory: Path) -> list[Node]:
    addresses = dict.fromkeys(NAMES, ServerAddress("127.0.0.1", 1))
    nodes = []
    for name in NAMES:
        settings = RaftSettings(
            node=name, peers=addresses, bind=("127.0.0.1", 0), multiplier=MULTIPLIER, data_dir=directory / name
        )
        node: Node = RaftThread(
            settings,
            CAStateMachine(),
            keys=RaftKeys(Keyring([b"k" * 32])),
            clock=SystemClock(),
            entropy=SystemEntropy(),
            seals=Seals(lambda _: frozenset(), lambda _: frozenset(), erases),
        )
        await node.start()
        assert node.address is not None
        addresses[name] = ServerAddress(*node.address)
        nodes.append(node)
    return nodes


async def leader_of(nodes: list[Node]) -> Node:
    waits = {asyncio.ensure_future(node.changed(_leads, seen=False)): node for node in nodes}
    done, waiting = await asyncio.wait(waits, timeout=HANG_LIMIT, return_when=asyncio.FIRST_COMPLETED)
    for each in waiting:
        each.cancel()
    return waits[done.pop()]


def holders(directory: Path, sealed: bytes) -> set[str]:
    """Return the servers whose files contain a sealed value."""
    text = base64.b64encode(sealed)
    return {name for name in NAMES for file in (directory / name).iterdir() if text in contents(file)}


def contents(file: Path) -> bytes:
    """Read a file; empty if the server has renamed it since it was listed."""
    try:
        return file.read_bytes()
    except FileNotFoundError:
        return b""


async def held_by(directory: Path, sealed: bytes, names: set[str]) -> None:
    """Wait until the files of exactly these servers contain a sealed value."""
    async with asyncio.timeout(HANG_LIMIT):
        while holders(directory, sealed) != names:  # noqa: ASYNC110  # there is no event for files
            await asyncio.sleep(0.05)


async def test_keys_of_pruned_and_aborted_roots_are_erased_from_all_disks(tmp_path: Path) -> None:
    nodes = await started(tmp_path)
    try:
        leader = await leader_of(nodes)

        async def commit(command: Command) -> CAState:
            outcome = await leader.propose(command)
            assert isinstance(outcome, Committed)
            assert isinstance(outcome.result, Applied), outcome
            for node in nodes:
                while node.state.index < leader.state.index:
                    await node.changed(_index, node.state.index)
            return leader.state

        async def begin(request_id: str, configuration: StoredConfiguration) -> None:
            current = leader.state.configuration
            assert current is not None
            await commit(BeginChange(request_id, NOW, current.modify_index, leader.state.ca_epoch, configuration))

        await commit(Initialize(NOW, CLUSTER_ID, stored(), HMAC_KEY))
        await begin("first", stored())
        await commit(
            ActivateRoot("first", NOW, leader.state.ca_epoch, new_root(ROOT_IDS[0], sealed_key=ROOT_KEY), None)
        )
        await begin("aborted", stored(secret=ABORTED_KEY))
        await held_by(tmp_path, ABORTED_KEY, set(NAMES))
        await commit(AbortChange("aborted", NOW, "no"))
        await held_by(tmp_path, ABORTED_KEY, set())

        await held_by(tmp_path, ROOT_KEY, set(NAMES))
        await begin("second", stored(leaf_ttl=3600))
        await commit(ActivateRoot("second", NOW, leader.state.ca_epoch, new_root(ROOT_IDS[1]), None))
        await commit(PruneRoots(NOW + 30 * DAY, leader.state.ca_epoch, (RootID(ROOT_IDS[0]),)))
        await held_by(tmp_path, ROOT_KEY, set())
    finally:
        await asyncio.gather(*(node.stop() for node in nodes))
