import errno
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from structlog.testing import capture_logs

from caserver.errors import Corrupt
from caserver.server.internode.membership import Membership
from caserver.server.keys.keyring import Keyring
from caserver.server.keys.raft_keys import StorageKeys
from caserver.server.raft.storage import recovery, snapshot_file
from caserver.server.raft.storage.data_dir import DataDir, Marker, install
from caserver.server.raft.storage.file_names import HOLDERS_FILE, JOURNAL_FILE, MARKER_FILE
from caserver.server.raft.storage.journal import REMEDY
from tests.testkit.doubles.memory_disk import MemoryDisk
from tests.testkit.rigs.raftlab import KEYRING, write_snapshot

NAMES = ("n1", "n2", "n3")
CLUSTER, OTHER = "11111111-0000-4000-8000-000000000000", "22222222-0000-4000-8000-000000000000"
FILES = (MARKER_FILE, JOURNAL_FILE, snapshot_file.SNAPSHOT_FILE)
KEY_ID = KEYRING.key_ids[0].encode()
PREVIOUS, LAST = (b"\x00a", 8, 2), (b"\x00b", 9, 2)


def no_fault(error: OSError) -> None:
    raise AssertionError(error)


@contextmanager
def opened(
    disk: MemoryDisk,
    *,
    keyring: Keyring = KEYRING,
    node: str = "n1",
    names: Collection[str] = NAMES,
    **options: bool,
) -> Iterator[DataDir]:
    try:
        yield DataDir.open(disk, keys=StorageKeys(keyring), node=node, names=names, **options)
    finally:
        disk.close()


def started(disk: MemoryDisk, **options: Any) -> DataDir:
    """Open and load, as a server does."""
    with opened(disk, **options) as directory:
        directory.load(on_fault=no_fault)
        return directory


def member(*, snapshot: bool = False, names: Collection[str] = NAMES, keyring: Keyring = KEYRING) -> MemoryDisk:
    """The directory of a voter."""
    disk = MemoryDisk()
    with opened(disk, names=names, keyring=keyring) as directory:
        journal, _ = directory.load(on_fault=no_fault)
        directory.mark_initialised()
        directory.mark_cluster(CLUSTER)
        journal.setCurrentTerm(2, "n1")
        if snapshot:
            directory.snapshots.write(snapshot_file.encode(previous=PREVIOUS, last=LAST, slices=[b"state"]))
            journal.rewrite([PREVIOUS, LAST])
    return disk


def stored(disk: MemoryDisk) -> Marker:
    return Marker.decode(disk.read(MARKER_FILE) or b"", KEYRING.file_keys(MARKER_FILE))


class TestOrdinaryStarts:
    def test_a_new_directory_is_marked_before_anything_else_is_written(self) -> None:
        disk = MemoryDisk()
        with opened(disk) as directory:
            assert (directory.initialised, directory.marker.rejoining, directory.marker.cluster_id) == (
                False,
                False,
                None,
            )
            assert disk.read(JOURNAL_FILE) is None

        assert stored(disk.after_power_loss()) == Marker.of("n1", NAMES)

    def test_the_records_of_holders_end_with_their_log(self) -> None:
        continued = member()
        emptied = MemoryDisk()
        imported = member()
        disks = continued, emptied, imported
        for disk in disks:
            disk.replace(HOLDERS_FILE, b"records")

        started(continued)
        started(emptied)
        install(imported, Marker.of("n1", NAMES), keys=StorageKeys(KEYRING), snapshot=b"", entries=[LAST], term=2)

        assert [disk.read(HOLDERS_FILE) for disk in disks] == [b"records", None, None]

    def test_the_marker_survives_a_power_loss(self) -> None:
        directory = started(member().after_power_loss())

        assert (directory.initialised, directory.marker.cluster_id) == (True, CLUSTER)
        assert directory.membership().cluster_id == CLUSTER
        assert directory.membership().generation == "0"

    def test_a_snapshot_is_loaded_and_the_log_agrees_with_it(self) -> None:
        with opened(member(snapshot=True)) as directory:
            journal, snapshot = directory.load(on_fault=no_fault)

        assert snapshot is not None
        assert (snapshot.state, journal[:]) == (b"state", [PREVIOUS, LAST])

    def test_an_unchanged_marker_is_not_written_again(self) -> None:
        disk = member()
        changes: list[str] = []
        disk._before_change = lambda _, name: changes.append(name)
        directory = started(disk)
        directory.mark_initialised()
        directory.mark_cluster(CLUSTER)

        assert MARKER_FILE not in changes

    def test_an_open_directory_is_locked(self) -> None:
        disk = MemoryDisk()
        with opened(disk), pytest.raises(BlockingIOError):
            DataDir.open(disk, keys=StorageKeys(KEYRING), node="n1", names=NAMES)

    def test_a_server_without_a_vote_may_change_its_name_and_its_peers(self) -> None:
        disk = MemoryDisk()
        started(disk)
        started(disk, node="n9", names=("n8", "n9"))

        assert stored(disk) == Marker.of("n9", ("n9", "n8"))

    def test_a_crash_before_the_journal_exists_is_harmless(self) -> None:
        disk = MemoryDisk()
        with opened(disk):
            pass

        assert not started(disk).initialised

    def test_a_learner_with_a_new_name_starts_with_an_empty_log(self) -> None:
        disk = MemoryDisk()
        with opened(disk, rejoin=True) as directory:
            journal, _ = directory.load(on_fault=no_fault)
            journal.add(*LAST)
            journal.sync()
        with opened(disk, node="n9", names=(*NAMES, "n9")) as directory:
            journal, _ = directory.load(on_fault=no_fault)

        assert (directory.marker.rejoining, len(journal)) == (True, 0)


class TestChangedSecret:
    OLD, NEW = b"o" * 32, b"n" * 32

    def started(self, disk: MemoryDisk, *secrets: bytes) -> str | None:
        """Open, load and write like a server that starts; return its vote."""
        with opened(disk, keyring=Keyring(secrets)) as directory:
            journal, _ = directory.load(on_fault=no_fault)
            journal.sync()
        return journal.getVotedForNodeId()

    def test_a_start_with_both_secrets_writes_all_files_under_the_current_one(self) -> None:
        disk = member(snapshot=True, keyring=Keyring([self.OLD]))
        self.started(disk, self.NEW, self.OLD)

        assert self.started(disk, self.NEW) == "n1"
        for secrets in ((self.OLD, self.NEW), (self.OLD,)):  # and back
            assert self.started(disk, *secrets) == "n1"

    @pytest.mark.parametrize("name", FILES)
    def test_a_file_under_an_unknown_secret_is_refused_and_named(self, name: str) -> None:
        disk, other = member(snapshot=True), member(snapshot=True, keyring=Keyring([self.OLD]))
        disk.replace(name, other.read(name))
        (key,) = Keyring([self.OLD]).key_ids

        for rejoin in (False, True):
            with pytest.raises(Corrupt, match=f"{name} was written with cluster_secret key {key}.*list the former"):
                started(disk, rejoin=rejoin)
            assert disk.read(name) == other.read(name)

    @pytest.mark.parametrize(("rejoin", "advice"), [(False, "without -rejoin; only if"), (True, "with -rejoin again")])
    def test_a_directory_without_a_vote_under_an_unknown_secret_may_be_emptied(self, rejoin: bool, advice: str) -> None:
        disk = MemoryDisk()
        started(disk, keyring=Keyring([self.OLD]), rejoin=rejoin)
        before = {name: disk.read(name) for name in FILES}

        with pytest.raises(Corrupt, match=f"never had a vote or an entry here.* start it {advice}"):
            started(disk, rejoin=rejoin)
        assert {name: disk.read(name) for name in FILES} == before

    def test_a_voter_without_entries_under_an_unknown_secret_must_rejoin(self) -> None:
        disk = MemoryDisk()
        with opened(disk, keyring=Keyring([self.OLD])) as directory:
            directory.load(on_fault=no_fault)
            directory.mark_initialised()

        with pytest.raises(Corrupt, match=r"list the former secret.* start with -rejoin"):
            started(disk)


class TestRefusals:
    def refused(self, disk: MemoryDisk, text: str, **options: Any) -> None:
        before = {name: disk.read(name) for name in FILES}
        with pytest.raises(Corrupt, match=text):
            started(disk, **options)
        disk.close()

        assert {name: disk.read(name) for name in before} == before

    def test_the_directory_of_another_server(self) -> None:
        self.refused(member(), "belongs to server n1, this is server n2", node="n2")

    def test_rejoin_does_not_help_against_a_wrong_name(self) -> None:
        self.refused(member(), "belongs to server n1", node="n2", rejoin=True)

    @pytest.mark.parametrize("rejoin", [False, True])
    def test_a_removed_server(self, rejoin: bool) -> None:
        disk = member()
        with opened(disk) as directory:
            directory.mark_removed()

        self.refused(disk, "was removed from its cluster", rejoin=rejoin)

    @pytest.mark.parametrize(("since", "removed", "stored"), [(0, False, 3), (7, False, 4), (0, True, 4)])
    def test_only_a_marker_that_the_former_release_would_shorten_has_a_new_format(
        self, since: int, removed: bool, stored: int
    ) -> None:
        marker, keys = Marker("n1", NAMES, since=since, removed=removed), KEYRING.file_keys(MARKER_FILE)

        assert f'"format": {stored},'.encode() in marker.encode(keys)
        assert Marker.decode(marker.encode(keys), keys) == marker

    def test_a_member_without_its_log(self) -> None:
        disk = member()
        disk.replace(JOURNAL_FILE, None)

        self.refused(disk, "raft.log is gone: .* -rejoin")

    def test_a_snapshot_without_its_log(self) -> None:
        disk = MemoryDisk()
        started(disk)
        write_snapshot(disk, previous=PREVIOUS, last=LAST, slices=[b"state"])
        disk.replace(JOURNAL_FILE, None)

        self.refused(disk, "raft.log is gone")

    @pytest.mark.parametrize("name", [JOURNAL_FILE, snapshot_file.SNAPSHOT_FILE])
    def test_files_without_a_marker(self, name: str) -> None:
        disk = MemoryDisk()
        disk.replace(name, b"unexpected")

        self.refused(disk, "no node.json")

    @pytest.mark.parametrize(
        "content",
        [
            b"",
            b"\xff",
            b"{",
            b"[]",
            b"{}",
            b'{"format": 3}',
            b'{"format": 3, "mac": 3}',
            b'{"format": 3, "node": "n1", "members": ["n1"], "mac": "' + KEY_ID + b"00" * 32 + b'"}',
        ],
    )
    def test_a_damaged_marker(self, content: bytes) -> None:
        disk = member()
        disk.replace(MARKER_FILE, content)

        self.refused(disk, r"node.json cannot be read")

    def test_the_marker_of_another_release(self) -> None:
        disk = member()
        disk.replace(MARKER_FILE, b'{"format": 1}')

        self.refused(disk, "node.json has format 1, this release reads format 3")
        self.refused(disk, "node.json has format 1, this release reads format 3", rejoin=True)

    def test_a_snapshot_that_is_damaged(self) -> None:
        disk = member(snapshot=True)
        disk.replace(snapshot_file.SNAPSHOT_FILE, (disk.read(snapshot_file.SNAPSHOT_FILE) or b"")[:-1])

        self.refused(disk, "-rejoin")

    def test_the_state_of_another_cluster(self) -> None:
        directory = started(member())

        with pytest.raises(Corrupt, match=f"belongs to cluster {CLUSTER}"):
            directory.mark_cluster(OTHER)


class TestSingleNode:
    """A single server has no peers to catch up from: the remedy is a backup or a new CA."""

    REMEDY = "restore data_dir from a backup; .*new CA.*, empty it and start without -rejoin"

    def refused(self, disk: MemoryDisk, **options: Any) -> str:
        before = {name: disk.read(name) for name in FILES}
        with pytest.raises(Corrupt, match=self.REMEDY) as caught:
            started(disk, names=("n1",), **options)
        disk.close()

        assert {name: disk.read(name) for name in FILES} == before
        return str(caught.value)

    @pytest.mark.parametrize("rejoin", [False, True])
    @pytest.mark.parametrize("lost", [(JOURNAL_FILE,), (MARKER_FILE,), (MARKER_FILE, JOURNAL_FILE)])
    def test_a_single_server_never_starts_over(self, lost: Collection[str], rejoin: bool) -> None:
        disk = member(snapshot=True, names=("n1",))
        for name in lost:
            disk.replace(name, None)

        message = self.refused(disk, rejoin=rejoin)
        assert "majority" not in message

    def test_a_single_server_cannot_rejoin(self) -> None:
        assert "no other servers to rejoin" in self.refused(MemoryDisk(), rejoin=True)

    def test_join_existing_never_begins_a_cluster(self) -> None:
        with pytest.raises(Corrupt, match="no other servers to rejoin"):
            DataDir.open(MemoryDisk(), keys=StorageKeys(KEYRING), node="n1", names=("n1",), join_existing=True)

    def test_a_learner_without_peers_gets_no_vote(self) -> None:
        disk = MemoryDisk()
        started(disk, rejoin=True)

        self.refused(disk)

    @pytest.mark.parametrize("rejoin", [False, True])
    @pytest.mark.parametrize("name", [JOURNAL_FILE, snapshot_file.SNAPSHOT_FILE])
    def test_damaged_files_have_the_remedy_of_a_single_server(self, name: str, rejoin: bool) -> None:
        disk = member(snapshot=True, names=("n1",))
        disk.replace(name, b"CA damaged")

        assert REMEDY not in self.refused(disk, rejoin=rejoin)

    def test_rejoin_leaves_a_complete_directory_alone(self) -> None:
        assert started(member(names=("n1",)), names=("n1",), rejoin=True).initialised


class TestRejoin:
    def test_a_wiped_directory_becomes_a_learner_that_does_not_know_its_generation(self) -> None:
        directory = started(MemoryDisk(), rejoin=True)

        assert (directory.marker.rejoining, directory.initialised, directory.membership().generation) == (
            True,
            False,
            None,
        )

    def test_a_server_that_was_refused_as_new_may_rejoin(self) -> None:
        disk = MemoryDisk()
        started(disk)

        assert started(disk, rejoin=True).marker.rejoining

    def test_a_learner_stays_one_without_the_flag_until_it_is_promoted(self) -> None:
        disk = MemoryDisk()
        started(disk, rejoin=True)
        again = started(disk)
        assert again.marker.rejoining

        again.mark_initialised()
        assert (started(disk).marker.rejoining, started(disk).initialised) == (False, True)

    def test_the_generation_that_it_learns_is_kept(self) -> None:
        disk = MemoryDisk()
        membership = started(disk, rejoin=True).membership()
        membership.meet(Membership(NAMES, "1:abc").hello("n2", to="n1"))

        assert membership.generation == "1:abc"
        assert started(disk.after_power_loss()).membership().generation == "1:abc"

    def test_a_learner_of_a_new_cluster_is_in_the_first_generation_once_it_has_a_vote(self) -> None:
        disk = MemoryDisk()
        directory = started(disk, rejoin=True)
        directory.membership().meet(started(MemoryDisk()).membership().hello("n2", to="n1"))
        assert directory.marker.generation is None

        directory.mark_initialised(5)

        assert started(disk).membership().generation == "0"

    def test_a_failing_disk_is_reported_when_a_generation_is_stored(self) -> None:
        class Full(MemoryDisk):
            full = False

            def replace(self, name: str, data: bytes | None) -> None:
                if self.full:
                    raise OSError(errno.ENOSPC, "no space left")
                super().replace(name, data)

        disk, faults = Full(), list[OSError]()
        membership = started(disk, rejoin=True).membership(on_fault=faults.append)
        disk.full = True
        with pytest.raises(OSError, match="no space left") as failed:
            membership.meet(Membership(NAMES, "1:abc").hello("n2", to="n1"))

        assert faults == [failed.value]
        assert membership.generation is None

    @pytest.mark.parametrize("lost", [JOURNAL_FILE, MARKER_FILE])
    def test_rejoin_needs_an_empty_directory(self, lost: str) -> None:
        disk = member(snapshot=True)
        disk.replace(lost, None)
        before = {name: disk.read(name) for name in FILES}

        with pytest.raises(Corrupt, match="move the files of its data directory away and start it with -rejoin"):
            started(disk, rejoin=True)
        assert {name: disk.read(name) for name in FILES} == before

    def test_rejoin_ignores_an_intact_directory(self) -> None:
        disk = member(snapshot=True)
        with capture_logs() as logs:
            directory = started(disk, rejoin=True)

        assert (directory.initialised, directory.marker.rejoining) == (True, False)
        assert [entry["event"] for entry in logs] == ["ignored -rejoin"]


@pytest.mark.parametrize(
    ("stored", "is_learner"),
    [
        (None, True),
        ({}, True),  # started once without the setting
        ({"initialised": True}, False),
        ({"origin": 9}, False),  # imported or restored
        ({"generation": "1-migrated"}, False),
    ],
)
def test_join_existing_makes_a_learner_only_of_an_empty_directory(stored, is_learner):
    disk = MemoryDisk()
    if stored is not None:
        started(disk)
        disk.replace(MARKER_FILE, Marker("n1", NAMES, **stored).encode(KEYRING.file_keys(MARKER_FILE)))

    with capture_logs() as logs:
        assert started(disk, join_existing=True).marker.rejoining == is_learner
    assert logs == []


def test_a_restore_for_other_servers_names_the_way_to_begin_again() -> None:
    disk = MemoryDisk()
    recovery.begin(disk, [b"state"], CLUSTER, keys=StorageKeys(KEYRING), node="n1", names=NAMES)

    remedy = "restored for the servers n1, n2, n3.* move their data directories away.*init -restore"
    with pytest.raises(Corrupt, match=remedy), opened(disk, names=("n1", "n4", "n5")):
        pass
