"""Files of an older or newer release are refused unchanged, and no message advises giving them up."""

import pytest

from caserver.errors import Corrupt
from caserver.server.keys.keyring import Keyring
from caserver.server.keys.raft_keys import StorageKeys
from caserver.server.raft.storage.data_dir import DataDir, stored_marker
from caserver.server.raft.storage.file_names import DATA_FILES
from caserver.server.raft.storage.journal import Contents, Record
from tests.testkit.doubles.memory_disk import MemoryDisk
from tests.testkit.rigs.raftlab import unexpected

KEYRING = Keyring([bytes(32)])


class Later(Record, frozen=True, tag="later"):
    """A record that this release does not know."""


def start(disk, node="n1", *, rejoin=False):
    disk.close()
    DataDir.open(disk, keys=StorageKeys(KEYRING), node=node, names=("n1", "n2", "n3"), rejoin=rejoin).load(
        on_fault=unexpected
    )


def assert_refused(disk, attempt):
    before = {name: disk.read(name) for name in DATA_FILES}
    with pytest.raises(Corrupt, match="release") as refusal:
        attempt(disk)
    assert not [word for word in ("move", "rejoin", "empty", "delete") if word in str(refusal.value)]
    assert {name: disk.read(name) for name in DATA_FILES} == before


@pytest.mark.parametrize("has_marker", [True, False])
@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("node.json", b'{"format": 1}'),
        ("node.json", b'{"format": 9}'),
        ("raft.log", b"CARAFT01"),
        ("raft.log", b"CARAFT09"),
        ("snapshot", b"CASNAP01"),
        ("snapshot", b"CASNAP09"),
    ],
)
def test_a_file_of_another_format_stays(name, content, has_marker):
    disk = MemoryDisk()
    if has_marker:
        start(disk)
    disk.replace(name, content)

    assert_refused(disk, start)
    assert_refused(disk, lambda disk: start(disk, "n2", rejoin=True))
    assert_refused(disk, lambda disk: stored_marker(disk, StorageKeys(KEYRING)))


def test_an_unknown_record_with_a_valid_mac_is_not_damage():
    disk = MemoryDisk()
    start(disk)
    disk.replace("raft.log", Contents(Later()).encode(KEYRING.file_keys("raft.log").current))  # type: ignore[arg-type]

    assert_refused(disk, start)
