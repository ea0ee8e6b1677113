import errno
import os
import resource
import shutil
import stat
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from caserver.server.raft.storage.disk import LOCK_FILE, PosixDisk, is_in_use
from tests.testkit.doubles.memory_disk import MemoryDisk
from tests.testkit.rigs.resource_limits import files_limited_to, no_more_descriptors

AnyDisk = PosixDisk | MemoryDisk


@pytest.fixture(params=["posix", "memory"])
def disk(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[AnyDisk]:
    made: AnyDisk = PosixDisk(tmp_path / "data") if request.param == "posix" else MemoryDisk()
    yield made
    made.close()


def content(disk: AnyDisk, name: str) -> bytes:
    """Return the appended bytes without the zeros behind them."""
    return (disk.read(name) or b"").rstrip(b"\0")


def mode(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


class TestEveryDisk:
    def test_a_file_that_was_never_written_is_none(self, disk: AnyDisk) -> None:
        assert disk.read("log") is None

    def test_appended_bytes_follow_each_other(self, disk: AnyDisk) -> None:
        disk.append("log", b"one")
        disk.append("log", b"two")
        disk.datasync("log")

        assert content(disk, "log") == b"onetwo"

    def test_a_replaced_file_is_whole_and_can_be_appended_to(self, disk: AnyDisk) -> None:
        disk.append("log", b"former")
        disk.replace("log", b"new")
        disk.append("log", b"er")
        disk.datasync("log")

        assert content(disk, "log") == b"newer"

    def test_a_removed_file_is_none_and_may_be_removed_again(self, disk: AnyDisk) -> None:
        disk.append("log", b"x")
        disk.replace("log", None)
        disk.replace("log", None)
        assert disk.read("log") is None

        disk.append("log", b"y")
        assert content(disk, "log") == b"y"

    def test_empty_content_is_not_none(self, disk: AnyDisk) -> None:
        disk.replace("log", b"")

        assert disk.read("log") == b""


class TestPosixDisk:
    def test_only_the_owner_may_read(self, tmp_path: Path) -> None:
        disk = PosixDisk(tmp_path / "a" / "data")
        disk.append("log", b"x")
        disk.replace("snapshot", b"x")
        disk.lock()
        disk.close()

        assert mode(tmp_path / "a" / "data") == 0o700
        assert {mode(path) for path in (tmp_path / "a" / "data").iterdir()} == {0o600}

    def test_a_world_writable_directory_is_refused(self, tmp_path: Path) -> None:
        tmp_path.chmod(0o777)

        with pytest.raises(PermissionError, match="every user may write"):
            PosixDisk(tmp_path)

    def test_one_process_at_a_time(self, tmp_path: Path) -> None:
        first, second = PosixDisk(tmp_path), PosixDisk(tmp_path)
        first.lock()
        first.lock()
        with pytest.raises(BlockingIOError, match="another caserver process"):
            second.lock()
        first.close()
        second.lock()
        second.close()

    def test_the_lock_outlasts_its_file(self, tmp_path: Path) -> None:
        first, second = PosixDisk(tmp_path), PosixDisk(tmp_path)
        first.lock()

        (tmp_path / LOCK_FILE).unlink()

        assert is_in_use(tmp_path)
        for _ in range(2):  # the first attempt creates the file again
            with pytest.raises(BlockingIOError, match="another caserver process"):
                second.lock()
        first.close()
        assert not is_in_use(tmp_path)
        second.lock()
        second.close()

    def test_a_symbolic_link_is_not_followed(self, tmp_path: Path) -> None:
        directory = tmp_path / "data"
        disk = PosixDisk(directory)
        (tmp_path / "target").write_text("mine")
        for name in ("log", "snapshot.new"):
            (directory / name).symlink_to(tmp_path / "target")

        for attempt in (lambda: disk.append("log", b"x"), lambda: disk.replace("snapshot", b"x")):
            with pytest.raises(OSError) as caught:
                attempt()
            assert caught.value.errno == errno.ELOOP
        with pytest.raises(OSError):
            disk.read("log")
        assert (tmp_path / "target").read_text() == "mine"

    def test_a_full_disk_is_an_error_and_leaves_the_former_file(self, tmp_path: Path) -> None:
        disk = PosixDisk(tmp_path)
        disk.replace("snapshot", b"former")
        disk.append("log", b"a" * 1000)
        with files_limited_to(4096):
            with pytest.raises(OSError):
                disk.replace("snapshot", b"b" * 10_000)
            with pytest.raises(OSError):
                disk.append("log", b"b" * 10_000)
        disk.close()

        assert disk.read("snapshot") == b"former"
        assert not (tmp_path / "snapshot.new").exists()
        assert (disk.read("log") or b"").startswith(b"a" * 1000)

    def test_zeros_lie_ahead_of_what_is_appended_and_are_overwritten(self, tmp_path: Path) -> None:
        disk, expected = PosixDisk(tmp_path), b""
        sizes = set()
        for number in range(40):
            data = bytes([number + 1]) * 5000
            disk.append("log", data)
            disk.datasync("log")
            expected += data
            stored = disk.read("log") or b""
            sizes.add(len(stored))

            assert stored == expected + bytes(len(stored) - len(expected))
        disk.close()
        assert len(sizes) < 5

    def test_a_disk_without_room_for_zeros_takes_what_fits(self, tmp_path: Path) -> None:
        disk = PosixDisk(tmp_path)
        with files_limited_to(4096):
            disk.append("log", b"a" * 4000)
            disk.append("log", b"b" * 96)
            with pytest.raises(OSError, match="File too large"):
                disk.append("log", b"c")
        disk.close()

        assert disk.read("log") == b"a" * 4000 + b"b" * 96


class TestLostFiles:
    NAMES = ("marker", "log", "snapshot")

    @pytest.fixture
    def disk(self, tmp_path):
        with closing(PosixDisk(tmp_path / "data")) as disk:
            disk.replace("marker", b"{}")
            disk.append("log", b"entry")
            assert disk.lost(self.NAMES) == ()  # there has never been a snapshot
            yield disk

    def test_the_own_writes_of_a_server_lose_nothing(self, disk):
        disk.replace("marker", b"{ }")
        disk.replace("log", b"compacted")
        assert disk.lost(self.NAMES) == ()
        disk.append("log", bytes(100_000))
        assert disk.lost(self.NAMES) == ()

    def test_a_deleted_file_is_lost_until_it_is_written_again(self, disk, tmp_path):
        (tmp_path / "data/marker").unlink()
        assert disk.lost(self.NAMES) == ("marker",)
        disk.replace("marker", b"{}")
        assert disk.lost(self.NAMES) == ()

    def test_a_moved_directory_is_lost_until_it_returns(self, disk, tmp_path):
        moved = (tmp_path / "data").rename(tmp_path / "moved")
        assert disk.lost(self.NAMES) == ("marker", "log")
        moved.rename(tmp_path / "data")
        assert disk.lost(self.NAMES) == ()

    def test_a_copy_in_the_place_of_the_log_gets_no_further_entries(self, disk, tmp_path):
        shutil.copytree((tmp_path / "data").rename(tmp_path / "moved"), tmp_path / "data")
        assert disk.lost(self.NAMES) == ("log",)

    def test_a_look_that_fails_otherwise_keeps_the_last_result(self, disk, tmp_path):
        (tmp_path / "data/marker").unlink()
        assert disk.lost(self.NAMES) == ("marker",)
        (tmp_path / "data").rename(tmp_path / "moved")
        (tmp_path / "data").symlink_to("data")
        assert disk.lost(self.NAMES) == ("marker",)

    def test_a_log_that_was_emptied_is_lost(self, disk, tmp_path):
        (tmp_path / "data/log").write_bytes(b"")
        disk.append("log", b"next")
        assert disk.lost(self.NAMES) == ("log",)


class TestMemoryDisk:
    def test_a_power_loss_keeps_synced_bytes_and_some_of_the_others(self) -> None:
        disk = MemoryDisk()
        disk.append("log", b"durable")
        disk.datasync("log")
        disk.append("log", b" or not")
        disk.append("never", b"synced")
        disk.replace("snapshot", b"whole")

        lost, half = disk.after_power_loss(), disk.after_power_loss(surviving_bytes=3)
        assert [lost.read(name) for name in ("log", "never", "snapshot")] == [b"durable", None, b"whole"]
        assert [half.read(name) for name in ("log", "never", "snapshot")] == [b"durable or", b"syn", b"whole"]

    def test_one_user_at_a_time(self) -> None:
        disk = MemoryDisk()
        disk.lock()

        with pytest.raises(BlockingIOError):
            disk.lock()


def test_replacing_an_open_file_needs_no_additional_descriptor(tmp_path: Path) -> None:
    disk = PosixDisk(tmp_path)
    disk.append("log", b"former")
    before = len(list(Path("/proc/self/fd").iterdir()))
    disk.replace("log", b"new")
    held = len(list(Path("/proc/self/fd").iterdir()))
    disk.append("log", b"er")
    disk.datasync("log")
    disk.close()

    assert held == before
    assert (tmp_path / "log").read_bytes().rstrip(b"\0") == b"newer"


def test_a_failed_replacement_without_a_descriptor_changes_nothing(tmp_path: Path) -> None:
    disk = PosixDisk(tmp_path)
    disk.append("log", b"former")
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, hard))
    try:
        with pytest.raises(OSError, match="Too many open files"):
            disk.replace("log", b"new")
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    disk.append("log", b" content")
    disk.close()

    assert (tmp_path / "log").read_bytes().rstrip(b"\0") == b"former content"


def test_spare_descriptors_allow_reads_and_replacements(tmp_path: Path) -> None:
    disk = PosixDisk(tmp_path)
    disk.append("log", b"former")
    before = len(list(Path("/proc/self/fd").iterdir()))
    with no_more_descriptors():
        for number in range(3):
            disk.replace("log", b"new %d" % number)
            disk.replace("marker", b"%d" % number)
            assert disk.read("marker") == b"%d" % number
        disk.append("log", b"er")
        disk.datasync("log")
    held = len(list(Path("/proc/self/fd").iterdir()))
    disk.close()

    assert held == before
    assert (tmp_path / "log").read_bytes().rstrip(b"\0") == b"new 2er"
    assert len(list(Path("/proc/self/fd").iterdir())) < before


def flushes(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Return the names of all files that are flushed from now on."""
    synced: list[str] = []

    def fsync(descriptor: int) -> None:
        synced.append(str(Path(f"/proc/self/fd/{descriptor}").readlink()))

    monkeypatch.setattr(os, "fsync", fsync)
    return synced


def test_a_new_directory_is_durable_in_its_parents(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    synced = flushes(monkeypatch)
    PosixDisk(tmp_path / "new" / "data").close()
    assert sorted(synced) == [str(tmp_path), str(tmp_path / "new")]
    PosixDisk(tmp_path / "new" / "data").close()
    assert len(synced) == 2


def test_a_file_renamed_before_a_crash_is_made_durable_before_use(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The process may have died between the rename and the flush of the directory."""
    disk = PosixDisk(tmp_path)
    disk.replace("log", b"new")
    disk.close()
    synced = flushes(monkeypatch)
    successor = PosixDisk(tmp_path)
    successor.datasync("log")
    assert synced == [str(tmp_path)]
    successor.append("log", b"er")
    successor.datasync("log")
    assert synced == [str(tmp_path)]
    successor.close()
