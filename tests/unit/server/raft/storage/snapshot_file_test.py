import hashlib

import msgspec
import pytest

from caserver.errors import Corrupt
from caserver.server.keys.keyring import Keyring
from caserver.server.raft.entries import Entry
from caserver.server.raft.storage import snapshot_file
from tests.testkit.doubles.memory_disk import MemoryDisk
from tests.testkit.rigs.raftlab import KEYRING, snapshot_of, write_snapshot

PREVIOUS, LAST = (b"\x00one", 8, 2), (b"\x00two\xff", 9, 3)
SLICES = (b"sta", b"", b"te")
OTHER_SECRETS = (b"o" * 32, b"n" * 32)


def written(*, previous: Entry = PREVIOUS, last: Entry = LAST) -> MemoryDisk:
    disk = MemoryDisk()
    write_snapshot(disk, previous=previous, last=last, slices=SLICES)
    return disk


def stored(disk: MemoryDisk) -> bytes:
    return disk.read(snapshot_file.SNAPSHOT_FILE) or b""


def load(disk: MemoryDisk, keyring: Keyring = KEYRING) -> snapshot_file.Snapshot | None:
    return snapshot_of(disk, keyring=keyring).load()


def load_bytes(content: bytes) -> snapshot_file.Snapshot | None:
    disk = MemoryDisk()
    disk.replace(snapshot_file.SNAPSHOT_FILE, content)
    return load(disk)


def test_a_snapshot_survives_a_power_loss() -> None:
    assert load(written().after_power_loss()) == snapshot_file.Snapshot(
        previous=PREVIOUS, last=LAST, state=b"state", state_hash=hashlib.sha256(b"state").hexdigest()
    )


def test_no_file_is_no_snapshot() -> None:
    assert load(MemoryDisk()) is None


def test_the_same_state_gives_the_same_bytes_however_it_is_sliced() -> None:
    whole = snapshot_file.encode(previous=PREVIOUS, last=LAST, slices=[b"state"])

    assert whole == snapshot_file.encode(previous=PREVIOUS, last=LAST, slices=SLICES)


def test_no_flipped_bit_is_read() -> None:
    intact = stored(written())
    for at in range(len(intact)):
        with pytest.raises(Corrupt):
            load_bytes(intact[:at] + bytes([intact[at] ^ 1]) + intact[at + 1 :])


def test_no_shortened_or_lengthened_file_is_read() -> None:
    intact = stored(written())
    for damaged in (*(intact[:size] for size in range(len(intact))), intact + b"x"):
        with pytest.raises(Corrupt):
            load_bytes(damaged)


def test_a_damaged_file_names_the_remedy() -> None:
    intact = stored(written())

    with pytest.raises(Corrupt, match=r"edited without the cluster secret; .*-rejoin"):
        load_bytes(intact[:-1] + b"?")


def test_an_error_names_the_other_format() -> None:
    with pytest.raises(Corrupt, match="snapshot has format 1, this release reads format 4"):
        load_bytes(b"CASNAP01" + stored(written())[8:])


@pytest.mark.parametrize("content", [b"", b"{}", msgspec.msgpack.encode([3, 4, "hash", b"state"])])
def test_other_bytes_are_refused(content: bytes) -> None:
    with pytest.raises(Corrupt, match="the snapshot cannot be read"):
        snapshot_file.decode(content)


def test_entries_that_do_not_follow_each_other_are_refused() -> None:
    with pytest.raises(Corrupt, match="do not follow each other"):
        load(written(last=(b"\x00", 11, 3)))


def test_a_file_from_before_an_import_or_of_another_server_is_refused() -> None:
    for other in (snapshot_of(written(), generation="1:ab"), snapshot_of(written(), node="n2")):
        with pytest.raises(Corrupt, match="of another server, from before an import"):
            other.load()


def test_a_file_under_a_former_secret_is_written_again_under_the_current_one() -> None:
    old, new = OTHER_SECRETS
    disk = MemoryDisk()
    content = snapshot_file.encode(previous=PREVIOUS, last=LAST, slices=SLICES)
    snapshot_of(disk, keyring=Keyring([old])).write(content)

    with pytest.raises(Corrupt, match="list the former secret behind the new one"):
        load(disk, Keyring([new]))
    first = load(disk, Keyring([new, old]))
    with pytest.raises(Corrupt, match="is not configured"):
        load(disk, Keyring([new]))  # a command that only reads left the file as it was
    snapshot_of(disk, keyring=Keyring([new, old])).load(renew=True)
    assert load(disk, Keyring([new])) == first


def test_its_repr_does_not_hold_the_state() -> None:
    assert "b'state'" not in repr(load(written()))
