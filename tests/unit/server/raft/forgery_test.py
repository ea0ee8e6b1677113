"""Files of a stopped server that were edited without the cluster secret are refused."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import pytest
from msgspec import structs

from caserver.errors import Corrupt
from caserver.server.keys.file_keys import FileKey, FileKeys
from caserver.server.keys.keyring import Keyring
from caserver.server.keys.raft_keys import StorageKeys
from caserver.server.raft.storage.data_dir import DataDir, Marker
from caserver.server.raft.storage.file_names import JOURNAL_FILE, MARKER_FILE, SNAPSHOT_FILE
from caserver.server.raft.storage.recovery import EXPORT, Export, export
from caserver.server.raft.storage.snapshot_file import encode
from caserver.server.state.machine.state_machine import CAStateMachine
from caserver.server.state.stored.acl import MANAGEMENT_ID
from caserver.server.state.stored.commands import ACLInitialize, Initialize, SetToken
from tests.testkit.builders.acl_states import MANAGEMENT, NOW, token
from tests.testkit.builders.states import CLUSTER_ID, HMAC_KEY, stored
from tests.testkit.doubles.memory_disk import MemoryDisk
from tests.testkit.rigs.raftlab import KEYRING, open_journal, snapshot_of, unexpected

NAMES = ("n1", "n2", "n3")
SERVICE = token("service")
COMMANDS = (
    Initialize(at=NOW, cluster_id=CLUSTER_ID, configuration=stored(), sealed_hmac_key=HMAC_KEY),
    ACLInitialize(NOW, None, MANAGEMENT, None),
    SetToken("r1", NOW, SERVICE, 0),
)


class Forger(Keyring):
    """Uses another secret under the key ID of the real one, which every file shows."""

    def file_keys(self, file: str) -> FileKeys:
        real = KEYRING.file_keys(file).current
        return FileKeys(file, [FileKey(real.key_id, super().file_keys(file).current.secret)])


FORGER = Forger([b"guess" + bytes(27)])


def write_log(disk: MemoryDisk, keyring: Keyring, *, vote: str = "n2", promoted: bool = False) -> None:
    """Write a journal with the token of a service. It has no policy, or that for management if ``promoted``."""
    machine = CAStateMachine()
    journal = open_journal(disk, node="n1", generation="0", keyring=keyring)
    journal.setCurrentTerm(3, vote)
    commands = [machine.encode(command) for command in COMMANDS]
    for command in commands:
        machine.apply(command)
    if promoted:
        commands.append(machine.encode(promotion(machine)))
    for index, entry in enumerate((b"\x01", b"\x01", *(b"\x00" + command for command in commands)), start=1):
        journal.add(entry, index, 0 if index == 1 else 3)
    journal.sync()


def promotion(machine: CAStateMachine) -> SetToken:
    known = machine.state.acl.tokens[SERVICE.accessor_id]
    return SetToken("r2", NOW, structs.replace(known, policies=(MANAGEMENT_ID,)), known.modify_index)


def marker(*, voter: bool) -> Marker:
    return structs.replace(Marker.of("n1", NAMES), initialised=voter)


def stopped() -> MemoryDisk:
    """The directory of a stopped server."""
    disk = MemoryDisk()
    disk.replace(MARKER_FILE, marker(voter=True).encode(KEYRING.file_keys(MARKER_FILE)))
    write_log(disk, KEYRING)
    return disk


def started(disk: MemoryDisk) -> tuple[CAStateMachine, str | None, bool]:
    """Start a server on ``disk``; return its state, its vote, and whether it is a voter."""
    journal, _ = DataDir.open(disk, keys=StorageKeys(KEYRING), node="n1", names=NAMES).load(on_fault=unexpected)
    vote = journal.getVotedForNodeId()
    disk.close()
    machine = CAStateMachine()
    voter = export(disk, machine, StorageKeys(KEYRING)).voter
    disk.close()
    return machine, vote, voter


def forge_token(disk: MemoryDisk) -> None:
    forged = MemoryDisk()
    write_log(forged, FORGER, promoted=True)
    disk.replace(JOURNAL_FILE, forged.read(JOURNAL_FILE))


def forge_vote(disk: MemoryDisk) -> None:
    forged = MemoryDisk()
    write_log(forged, FORGER, vote="n3")
    disk.replace(JOURNAL_FILE, forged.read(JOURNAL_FILE))


def forge_marker(disk: MemoryDisk) -> None:
    disk.replace(MARKER_FILE, marker(voter=False).encode(FORGER.file_keys(MARKER_FILE)))


def forge_snapshot(disk: MemoryDisk) -> None:
    forged = MemoryDisk()
    snapshot_of(forged, keyring=FORGER).write(promoted_snapshot(disk))
    disk.replace(SNAPSHOT_FILE, forged.read(SNAPSHOT_FILE))


def promoted_snapshot(disk: MemoryDisk) -> bytes:
    machine = CAStateMachine()
    last = export(disk, machine, StorageKeys(KEYRING)).snapshot
    disk.close()
    machine.apply(machine.encode(promotion(machine)))
    return encode(previous=last.previous, last=last.last, slices=machine.dump())


def test_files_of_the_server_are_read() -> None:
    machine, vote, voter = started(stopped())

    assert (machine.state.acl.tokens["service"].policies, vote, voter) == ((), "n2", True)


@pytest.mark.parametrize("forge", [forge_token, forge_vote, forge_marker, forge_snapshot])
def test_a_forged_file_is_refused(forge: Callable[[MemoryDisk], None]) -> None:
    disk = stopped()
    forge(disk)

    with pytest.raises(Corrupt, match="without the cluster secret"):
        started(disk)


def test_a_forged_entry_behind_the_log_is_cut_off() -> None:
    disk = stopped()
    journal = open_journal(disk, generation="0")
    journal.sync()
    journal.add(b"\x00forged", 6, 3)
    journal._key = FORGER.file_keys(JOURNAL_FILE).current
    disk.append(JOURNAL_FILE, journal._next_block())

    assert open_journal(disk, generation="0").last == (5, 3)


def test_a_forged_export_is_refused() -> None:
    disk = stopped()
    real = export(disk, CAStateMachine(), StorageKeys(KEYRING))
    disk.close()
    forged = replace(real, content=promoted_snapshot(disk)).encode(FORGER.file_keys(EXPORT))

    keys = KEYRING.file_keys(EXPORT)
    assert Export.decode(real.encode(keys), keys) == real
    with pytest.raises(Corrupt, match="without the cluster secret"):
        Export.decode(forged, keys)


def test_a_file_of_one_kind_is_not_taken_for_another() -> None:
    disk = stopped()
    content = encode(previous=(b"", 1, 0), last=(b"", 2, 0), slices=[b"state"])
    tag = KEYRING.file_keys(JOURNAL_FILE).tag(content)

    assert KEYRING.file_keys(JOURNAL_FILE).is_authentic(content, tag)
    assert not KEYRING.file_keys(SNAPSHOT_FILE).is_authentic(content, tag)
    disk.replace(SNAPSHOT_FILE, disk.read(JOURNAL_FILE))
    with pytest.raises(Corrupt, match="not a file of caserver"):
        started(disk)
