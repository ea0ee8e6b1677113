from __future__ import annotations

from collections.abc import Sequence
from itertools import permutations

import pytest
from msgspec.structs import replace

from caserver.errors import Corrupt
from caserver.server.keys.keyring import Keyring
from caserver.server.keys.raft_keys import StorageKeys
from caserver.server.raft.entries import Configuration, Removal, control
from caserver.server.raft.storage import snapshot_file
from caserver.server.raft.storage.data_dir import DataDir, Marker
from caserver.server.raft.storage.file_names import JOURNAL_FILE, MARKER_FILE
from caserver.server.raft.storage.journal import Journal
from caserver.server.raft.storage.recovery import (
    EXPORT,
    Export,
    Import,
    RecoveryRefused,
    choose,
    export,
    install,
    is_new,
)
from tests.testkit.doubles.memory_disk import MemoryDisk
from tests.testkit.rigs.raftlab import KEYRING, Register, open_journal, unexpected, write_snapshot

OLD = ("a", "b", "c")
NEW = ("b", "c", "d", "e", "f")
CLUSTER, OTHER = "11111111-0000-4000-8000-000000000000", "22222222-0000-4000-8000-000000000000"
NOOP = b"\x01"
KEYS = KEYRING.file_keys(EXPORT)
MARKER_KEYS = KEYRING.file_keys(MARKER_FILE)


def loaded(disk: MemoryDisk) -> tuple[Marker, Journal, snapshot_file.Snapshot | None]:
    """Return the state and the log that a server would start with."""
    directory = DataDir.reopen(disk, StorageKeys(KEYRING))
    journal, snapshot = directory.load(on_fault=unexpected)
    disk.close()
    return directory.marker, journal, snapshot


def member(
    node: str,
    commands: Sequence[str] = ("x", "y"),
    *,
    names: Sequence[str] = OLD,
    term: int = 2,
    generation: str = "0",
    cluster_id: str | None = CLUSTER,
) -> MemoryDisk:
    """The directory of a stopped voter whose log holds ``commands``."""
    disk = MemoryDisk()
    marker = replace(Marker.of(node, names), generation=generation, cluster_id=cluster_id, initialised=True)
    disk.replace(MARKER_FILE, marker.encode(MARKER_KEYS))
    journal = open_journal(disk, node=node, generation=generation)
    journal.setCurrentTerm(term, None)
    for index, command in enumerate([NOOP, NOOP, *[b"\x00" + each.encode() for each in commands]], start=1):
        journal.add(command, index, 0 if index == 1 else term)
    journal.sync()
    return disk


def changed(node: str, *lists: str) -> MemoryDisk:
    """The directory of a voter whose log ends with lists of servers."""
    disk = member(node)
    journal = open_journal(disk, node=node)
    for servers in lists:
        index = journal.last[0] + 1
        journal.add(control(Configuration(index, dict.fromkeys(servers))), index, 2)
    journal.sync()
    return disk


def shortened(disk: MemoryDisk, node: str) -> MemoryDisk:
    """Return the same directory after a snapshot of the whole log."""
    journal = open_journal(disk, node=node)
    state = b"".join(command[1:] + b"\n" for command, *_ in journal[2:])
    place = (NOOP, *journal[-2][1:])
    write_snapshot(disk, node=node, previous=place, last=journal[-1], slices=[state])
    journal.rewrite([place, journal[-1]])
    return disk


def exported(disk: MemoryDisk) -> Export:
    found = export(disk, Register(), StorageKeys(KEYRING))
    disk.close()
    return Export.decode(found.encode(KEYS), KEYS)


def planned(*disks: MemoryDisk, survivor: bool = False) -> Import:
    return choose([exported(disk) for disk in disks], survivor=survivor)


def installed(plan: Import, disk: MemoryDisk | None = None, *, node: str = "d") -> MemoryDisk:
    disk = disk or MemoryDisk()
    try:
        install(disk, plan, keys=StorageKeys(KEYRING), node=node, names=NEW)
    finally:
        disk.close()
    return disk


def refusal(plan: Import, disk: MemoryDisk, *, node: str = "a") -> str:
    before = {name: disk.read(name) for name in (MARKER_FILE, JOURNAL_FILE, snapshot_file.SNAPSHOT_FILE)}
    with pytest.raises((RecoveryRefused, Corrupt)) as caught:
        installed(plan, disk, node=node)
    assert {name: disk.read(name) for name in before} == before
    return str(caught.value)


class TestExport:
    def test_it_holds_the_state_after_the_last_entry_committed_or_not(self) -> None:
        found = exported(member("a", ["x", "y", "z"], term=7))

        assert found.snapshot.state == b"x\ny\nz\n"
        assert (found.node, found.members, found.generation, found.cluster_id) == ("a", OLD, "0", CLUSTER)
        assert (found.position, found.node_term, found.voter) == ((7, 5), 7, True)

    def test_it_continues_from_a_snapshot(self) -> None:
        disk = member("a", ["x", "y", "z"])
        journal = open_journal(disk, node="a")
        write_snapshot(disk, node="a", previous=journal[1], last=journal[2], slices=[b"x\n"])
        journal.rewrite(journal[1:])

        assert exported(disk).snapshot.state == b"x\ny\nz\n"

    def test_an_empty_log_is_not_exported(self) -> None:
        disk = MemoryDisk()
        DataDir.open(disk, keys=StorageKeys(KEYRING), node="a", names=OLD).load(on_fault=unexpected)
        disk.close()

        with pytest.raises(RecoveryRefused, match="is empty: there is nothing to export"):
            export(disk, Register(), StorageKeys(KEYRING))

    def test_a_directory_that_no_server_may_run_on_is_not_exported(self) -> None:
        disk = member("a")
        disk.replace(JOURNAL_FILE, None)
        with pytest.raises(Corrupt, match=r"raft.log is gone: .* -rejoin"):
            export(disk, Register(), StorageKeys(KEYRING))
        with pytest.raises(Corrupt, match=r"no node.json here"):
            export(MemoryDisk(), Register(), StorageKeys(KEYRING))

    def test_a_directory_in_use_is_not_exported(self) -> None:
        disk = member("a")
        disk.lock()
        with pytest.raises(BlockingIOError):
            export(disk, Register(), StorageKeys(KEYRING))

    @pytest.mark.parametrize("position", range(0, 900, 37))
    def test_no_edited_file_is_read(self, position: int) -> None:
        content = bytearray(export(member("a"), Register(), StorageKeys(KEYRING)).encode(KEYS))
        content[position % len(content)] ^= 1
        with pytest.raises(Corrupt, match=r"the export cannot be read|export has format|which is not configured"):
            Export.decode(bytes(content), KEYS)

    @pytest.mark.parametrize("content", [b"", b"{}", b"[]", b"\xff", b'{"format": 3}'])
    def test_no_other_file_is_read(self, content: bytes) -> None:
        with pytest.raises(Corrupt, match=r"the export cannot be read"):
            Export.decode(content, KEYS)


class TestChoice:
    def test_the_highest_term_beats_the_longest_log(self) -> None:
        plan = planned(member("a", ["x", "y", "z", "never acknowledged"], term=3), member("b", ["x", "y"], term=4))

        assert plan.chosen.node == "b"
        assert plan.is_majority
        assert plan.missing == ("c",)

    def test_within_a_term_the_longest_log_is_taken(self) -> None:
        assert planned(member("a", ["x"]), member("b", ["x", "y"])).chosen.node == "b"

    def test_the_generation_depends_only_on_the_chosen_export(self) -> None:
        first, second = planned(member("a", ["x", "y"]), member("b", ["x"])), planned(member("c", ["x"]), member("a"))
        third = planned(member("b", ["x"]), member("c", ["x"]))

        assert first.generation == second.generation
        assert first.generation.startswith("1:")
        assert third.generation != first.generation

    def test_the_generation_is_the_same_in_any_order_and_wherever_a_log_was_shortened(self) -> None:
        exports = [exported(member("a")), exported(shortened(member("b"), "b")), exported(member("c"))]
        found = {
            choose(order[:count], survivor=False).generation for order in permutations(exports) for count in (2, 3)
        }

        assert len(found) == 1

    def test_less_than_a_majority_needs_the_survivor_flag(self) -> None:
        with pytest.raises(
            RecoveryRefused, match=r"1 of 3 servers are exported, a majority of 2 is needed.*b, c.*-survivor"
        ):
            planned(member("a"))

        plan = planned(member("a"), survivor=True)
        assert not plan.is_majority
        assert plan.missing == ("b", "c")

    def test_the_majority_is_that_of_the_list_in_the_longest_log(self) -> None:
        with pytest.raises(RecoveryRefused, match=r"1 of 3 servers are exported \(that of a does not count"):
            planned(member("a"), changed("b", "abcd", "bcd"))

        assert planned(member("c"), changed("b", "abcd", "bcd")).missing == ("d",)

    def test_the_disk_of_a_removed_server_does_not_count_for_a_later_one_of_its_name(self) -> None:
        disk = member("b")
        journal = open_journal(disk, node="b")
        journal.add(control(Configuration(5, dict.fromkeys(OLD), {"c": Removal(4, None, "")})), 5, 2)
        journal.sync()

        with pytest.raises(RecoveryRefused, match="that of c does not count"):
            planned(disk, member("c"))

    def test_the_list_of_the_former_generation_is_not_imported(self) -> None:
        marker, journal, _ = loaded(installed(planned(member("a"), changed("b", "ab"))))

        assert (marker.members, journal.configuration()) == (NEW, None)

    def test_a_server_that_was_not_promoted_yet_does_not_count(self) -> None:
        learner = member("b")
        marker = replace(Marker.of("b", OLD), rejoining=True, cluster_id=CLUSTER)
        learner.replace(MARKER_FILE, marker.encode(MARKER_KEYS))

        with pytest.raises(RecoveryRefused, match="that of b does not count"):
            planned(member("a"), learner)

    @pytest.mark.parametrize(
        ("disks", "words"),
        [
            ([], "no export was given"),
            ([member("a"), member("a")], "two exports of server a"),
            ([member("a"), member("b", cluster_id=OTHER)], "different clusters"),
            ([member("a"), member("b", generation="1:aa")], "different generations"),
            ([member("a", ["x"]), member("b", ["y"])], "different states after the same entry"),
        ],
        ids=lambda value: value if isinstance(value, str) else "",
    )
    def test_exports_that_do_not_fit_are_refused(self, disks: list[MemoryDisk], words: str) -> None:
        with pytest.raises(RecoveryRefused, match=words):
            planned(*disks, survivor=True)


class TestInstall:
    def test_a_new_server_begins_with_exactly_the_imported_state(self) -> None:
        plan = planned(member("a", term=4), member("b", ["x"], term=2))
        marker, journal, snapshot = loaded(installed(plan).after_power_loss())

        assert marker == replace(Marker.of("d", NEW), generation=plan.generation, cluster_id=CLUSTER, origin=4)
        assert snapshot is not None
        assert snapshot.state == b"x\ny\n"
        assert journal[:] == [snapshot.previous, snapshot.last]
        assert (journal.getCurrentTerm(), journal.getVotedForNodeId()) == (4, None)
        assert journal.getRaftCommitIndex() == snapshot.last[1]

    def test_the_longer_log_of_a_minority_is_not_brought_back(self) -> None:
        plan = planned(member("a", ["x"], term=3), member("b", ["x"], term=3))
        disk = installed(plan, member("c", ["x", "never acknowledged"], term=2), node="c")

        assert loaded(disk)[1].last == (3, 3)
        assert disk.read(f"{JOURNAL_FILE}.old") is not None

    def test_a_log_under_a_secret_that_is_not_listed_is_not_replaced(self) -> None:
        disk, former = member("a", ["x", "acknowledged"]), Keyring([b"f" * 32])
        copied = open_journal(MemoryDisk(), node="a", generation="0", keyring=former)
        copied.rewrite(open_journal(disk, node="a", generation="0")[:])
        disk.replace(JOURNAL_FILE, copied._disk.read(JOURNAL_FILE))

        assert "list the former secret" in refusal(planned(member("b"), member("c")), disk)

    def test_a_second_import_of_the_same_changes_nothing(self) -> None:
        plan = planned(member("a"), member("b"))
        disk = installed(plan)
        marker, journal, _ = loaded(disk)
        journal.add(b"\x00later", 5, 9)
        journal.sync()

        assert not install(disk, plan, keys=StorageKeys(KEYRING), node="d", names=NEW)
        disk.close()
        assert journal.last == (5, 9)
        assert loaded(disk)[0] == marker

    def test_a_server_that_missed_the_former_import_takes_the_next(self) -> None:
        plan = planned(member("a", generation="1:aa"), member("b", generation="1:aa"))

        assert loaded(installed(plan, member("c"), node="c"))[0].generation == plan.generation

    def test_an_imported_server_has_no_vote_before_it_ran(self) -> None:
        plan = planned(member("a"), member("b"))
        found = exported(installed(plan))

        assert (found.voter, found.generation, found.position) == (False, plan.generation, plan.chosen.position)

    def test_a_cluster_that_never_formed_can_be_imported_again_with_survivor(self) -> None:
        first = planned(member("a"), member("b"))
        disks = [installed(first, node=name) for name in "bcd"]
        with pytest.raises(RecoveryRefused, match="that of b, c, d does not count"):
            planned(*disks)
        second = planned(*disks, survivor=True)

        assert second.generation.startswith("2:")
        assert loaded(installed(second, disks[0], node="b"))[0].generation == second.generation

    def test_it_may_start_as_a_learner(self) -> None:
        disk = installed(planned(member("a"), member("b")))
        with pytest.raises(Corrupt, match="imported for other servers"):
            DataDir.open(disk, keys=StorageKeys(KEYRING), node="d", names=OLD)
        disk.close()
        directory = DataDir.open(disk, keys=StorageKeys(KEYRING), node="d", names=NEW, rejoin=True)
        journal, _ = directory.load(on_fault=unexpected)

        assert (directory.marker.rejoining, directory.initialised) == (True, False)
        assert journal.last == (4, 2)

    def test_a_damaged_log_is_replaced(self) -> None:
        disk = member("c")
        disk.replace(JOURNAL_FILE, b"damaged")

        assert loaded(installed(planned(member("a"), member("b")), disk, node="c"))[0].imported

    def test_exports_of_an_older_generation_are_refused(self) -> None:
        text = refusal(planned(member("a"), member("b")), member("a", generation="2:cc"))

        assert "this server is of generation 2:cc, the exports are of generation 0" in text

    def test_another_import_of_the_same_generation_is_refused(self) -> None:
        disk = installed(planned(member("a"), member("b")))
        text = refusal(planned(member("a", ["x"]), member("b", ["x"])), disk, node="d")

        assert "servers of different imports never connect" in text

    def test_exports_after_different_imports_are_refused(self) -> None:
        text = refusal(
            planned(member("a", generation="1:aa"), member("b", generation="1:aa")), member("a", generation="1:bb")
        )

        assert "this server is of generation 1:bb, the exports are of generation 1:aa" in text

    def test_a_running_server_is_refused(self) -> None:
        disk = member("a")
        disk.lock()
        with pytest.raises(BlockingIOError):
            install(disk, planned(member("a"), member("b")), keys=StorageKeys(KEYRING), node="a", names=NEW)

    def test_the_directory_of_another_server_or_cluster_is_refused(self) -> None:
        plan = planned(member("a"), member("b"))

        assert "belongs to server c, this is server a" in refusal(plan, member("c"))
        assert f"belongs to cluster {OTHER}" in refusal(plan, member("a", cluster_id=OTHER))

    def test_a_server_that_ran_after_its_export_is_refused(self) -> None:
        plan = planned(member("a"), member("b"))

        assert "has run since it was exported" in refusal(plan, member("a", ["x", "y", "acknowledged later"]))

    def test_a_log_that_goes_further_than_every_export_is_refused(self) -> None:
        plan = planned(member("a"), survivor=True)

        assert "goes further than every export" in refusal(plan, member("c", ["x", "y", "z"]), node="c")

    def test_files_without_an_owner_are_refused(self) -> None:
        disk = member("a")
        disk.replace(MARKER_FILE, None)

        assert "move the files of the data directory away" in refusal(planned(member("a"), member("b")), disk)

    @pytest.mark.parametrize("steps", range(8))
    def test_a_crash_during_an_import_leaves_the_former_content_or_needs_a_repetition(self, steps: int) -> None:
        class Crash(BaseException):
            pass

        left = steps

        def crash(_: str, __: str) -> None:
            nonlocal left
            if left == 0:
                raise Crash
            left -= 1

        plan = planned(member("a"), member("b"))
        disk = member("a")
        before = loaded(disk)[0]
        disk._before_change = crash
        try:
            install(disk, plan, keys=StorageKeys(KEYRING), node="a", names=NEW)
            finished = True
        except Crash:
            finished = False
        survivor = disk.after_power_loss()
        try:
            marker = loaded(survivor)[0]
            assert marker == before or (finished and marker.generation == plan.generation)
        except Corrupt as exc:
            assert "import` was interrupted here; run it again" in str(exc)  # noqa: PT017 - either is right
            survivor.close()
        assert loaded(installed(plan, survivor, node="a"))[0].generation == plan.generation


def test_a_learner_that_has_never_met_its_cluster_can_begin_with_a_snapshot() -> None:
    disk = MemoryDisk()
    DataDir.open(disk, keys=StorageKeys(KEYRING), node="a", names=OLD, join_existing=True).load(on_fault=unexpected)
    disk.close()

    assert is_new(disk, StorageKeys(KEYRING))
