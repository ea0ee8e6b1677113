"""The migration of real directories of release 8dec811: equal replicas, interruptions, refusals."""

import base64
import json
import os
import re
import shutil
import subprocess
from itertools import permutations

import pytest

from caserver.cli import main
from caserver.errors import Corrupt
from caserver.server.config.acl_settings import ACLSettings
from caserver.server.imports.first_release.migration import KEPT, any_export, migrate
from caserver.server.imports.first_release.replay import replay
from caserver.server.keys.bundles import OfflineKeys
from caserver.server.keys.keyring import Keyring
from caserver.server.keys.raft_keys import StorageKeys
from caserver.server.node import archive
from caserver.server.raft.storage import recovery
from caserver.server.raft.storage.data_dir import DataDir
from caserver.server.state.machine.codec import decode_state
from caserver.server.state.machine.state_machine import CAStateMachine
from tests.releases.samples import FIRST_CLUSTER as CLUSTER
from tests.releases.samples import FIRST_SINGLE as SINGLE
from tests.testkit.doubles.memory_disk import MemoryDisk
from tests.testkit.processes.cluster import ROOT
from tests.testkit.rigs import raftlab

DENY = ACLSettings(enabled=True, default_allow=False)
FILES = ("node.json", "raft.log", "snapshot")


def migrated(node, disk=None, *, keyring=CLUSTER.keyring, acl=DENY):
    disk = disk or CLUSTER.disk(node)
    disk.close()
    migrate(disk, OfflineKeys(keyring), node=node, acl=acl)
    disk.close()
    return disk


def exported(disk):
    return recovery.export(disk, CAStateMachine(), StorageKeys(CLUSTER.keyring))


def start(disk, *, rejoin=False):
    disk.close()
    DataDir.open(disk, keys=StorageKeys(CLUSTER.keyring), node="n2", names=CLUSTER.names, rejoin=rejoin)


def content(disk):
    return {name + ending: disk.read(name + ending) for name in FILES for ending in ("", KEPT)}


@pytest.mark.parametrize(("sample", "node"), [(SINGLE, "n1"), *((CLUSTER, name) for name in CLUSTER.names)], ids=str)
def test_the_replay_reaches_the_state_that_the_release_exported(sample, node):
    expected = decode_state(any_export(sample.export(node), OfflineKeys(sample.keyring), DENY).snapshot.state)

    assert migrate(sample.disk(node), OfflineKeys(sample.keyring), node=node, acl=DENY) == expected


def migrated_lab(order):
    lab = raftlab.Lab("abc", formed=False)
    for name, node in zip("abc", order, strict=False):
        snapshot, disk = exported(migrated(node)).snapshot, MemoryDisk()
        raftlab.open_journal(disk, node=name)
        raftlab.write_snapshot(disk, node=name, previous=snapshot.previous, last=snapshot.last, slices=[node.encode()])
        lab.origin = snapshot.last[1]
        lab.nodes[name] = raftlab.Node(lab, name, disk=disk)
    return lab


def test_the_first_election_names_the_server_that_it_waits_for():
    lab = migrated_lab(("n1", "n2", "n3"))
    lab.link_all()
    while not all(lab["a"].engine.members.is_voter(peer) for peer in "bc"):
        lab.run(0.001)
    lab.crash("b")
    lab.run(3)

    assert lab.leaders() == []
    assert re.search(
        r"missing: b \(it has the most recent state\).*lost-majority", lab["a"].engine.leadership().obstacle.text
    )


def test_a_server_that_was_lost_before_the_migration_is_told_to_import():
    lab = migrated_lab(("n1", "n2"))
    lab.origin = 1
    lab.nodes["c"] = raftlab.Node(lab, "c", disk=MemoryDisk(), rejoin=True)
    lab.link_all()
    lab.run(3)

    for name in "abc":
        obstacle = lab[name].engine.leadership().obstacle.text
        assert "caserver help lost-majority" in obstacle
        assert "empty" not in obstacle.replace("(empty)", "")


def test_each_learner_that_would_ignore_a_backup_is_told_to_move_its_directory():
    lab = migrated_lab(("n1", "n2"))
    lab.start("b", lab.crash("b"), rejoin=True)
    lab.origin = 1
    lab.nodes["c"] = raftlab.Node(lab, "c", disk=MemoryDisk(), rejoin=True)
    lab.link_all()
    lab.run(3)

    obstacles = [lab[name].engine.leadership().obstacle.text for name in "abc"]

    assert "b (learner)" in obstacles[0]
    moved = [
        re.findall("move the data directory of (.*?) away; then start .* import .* without -rejoin", each)
        for each in obstacles
    ]
    assert moved == [["b, c"], ["this server"], ["this server"]]

    lab.crash("c")
    lab.start("a", lab.crash("a"))
    lab.link("a", "b")
    lab.run(3)
    obstacle = lab["a"].engine.leadership().obstacle.text
    assert ("c (not heard" in obstacle, "move the data directory of b away" in obstacle) == (True, True)


@pytest.mark.parametrize("order", list(permutations(CLUSTER.names)), ids="-".join)
def test_all_servers_continue_with_the_most_recent_log(order):
    ends = {node: json.loads(CLUSTER.export(node))["index"] for node in order}
    assert len(set(ends.values())) == 3
    lab = migrated_lab(order)
    lab.link_all()

    lab.await_leader().propose("next")
    lab.run(1)

    assert {lab[name].machine.state for name in "abc"} == {(max(ends, key=ends.__getitem__), "next")}


@pytest.mark.parametrize("writes", range(7))
def test_an_interrupted_migration_never_starts_and_can_be_repeated(writes):
    allowed = iter(range(len(CLUSTER.files("n2")) + writes))

    def die(*_):
        if next(allowed, None) is None:
            raise OSError("killed")

    disk = CLUSTER.disk("n2", MemoryDisk(before_change=die))
    with pytest.raises(OSError, match="killed"):
        migrated("n2", disk)
    disk = disk.after_power_loss()

    with pytest.raises(Corrupt, match="caserver migrate"):
        start(disk)
    assert content(migrated("n2", disk)) == content(migrated("n2"))
    assert [disk.read(name + KEPT) for name in FILES] == [CLUSTER.files("n2")[name] for name in FILES]


def test_a_second_migration_ignores_the_kept_files():
    disk = migrated("n2")
    disk.replace("raft.log" + KEPT, b"edited")
    before = content(disk)

    assert content(migrated("n2", disk)) == before


def test_an_unfinished_last_write_is_left_out():
    disk = CLUSTER.disk("n2")
    disk.append("raft.log", CLUSTER.files("n2")["raft.log"][8:30])

    assert exported(migrated("n2", disk)) == exported(migrated("n2"))


@pytest.mark.parametrize(
    ("name", "edit", "message"),
    [
        ("raft.log", lambda old: old.replace(b"set_policy", b"set_pOlicy", 1), "damaged at byte"),
        ("raft.log", lambda _: None, "raft.log is missing"),
        ("raft.log", lambda _: migrated("n2").read("raft.log"), "of another release"),
        ("snapshot", lambda old: old[:-1], "snapshot is damaged"),
        ("snapshot", lambda _: None, "no snapshot reaches it"),
        ("node.json", lambda _: CLUSTER.files("n3")["node.json"], "belongs to server n3"),
        ("node.json", lambda _: b'{"format": 1}', "cannot be read"),
        ("node.json", lambda _: b"", "node.json cannot be read"),
        ("acl-bootstrap-secret", lambda _: b"", "a later release ran here"),
    ],
)
def test_damaged_or_mixed_files_are_refused_unchanged(name, edit, message):
    disk = CLUSTER.disk("n2")
    disk.replace(name, edit(disk.read(name)))
    before = content(disk)

    with pytest.raises(Corrupt, match=message):
        migrated("n2", disk)
    assert content(disk) == before


def test_another_secret_is_refused():
    with pytest.raises(Corrupt, match="add the former secret"):
        migrated("n2", keyring=Keyring([bytes(32)]))


def test_a_migrated_state_never_rejoins_a_running_cluster():
    with pytest.raises(Corrupt, match="start without the flag"):
        start(migrated("n2"), rejoin=True)


def test_a_migrated_majority_recovers_without_the_third_server():
    plan = recovery.choose([exported(migrated("n1")), exported(migrated("n2"))], survivor=False)

    assert plan.chosen.node == "n2"
    assert recovery.install(migrated("n1"), plan, keys=StorageKeys(CLUSTER.keyring), node="n1", names=("n1", "n2"))


class TestCommands:
    @pytest.fixture
    def config(self, tmp_path):
        shutil.copytree(SINGLE.path / "n1", tmp_path / "data").chmod(0o700)
        (tmp_path / "n1.json").write_text(json.dumps({"node_name": "n1", "data_dir": str(tmp_path / "data")}))
        return f"-config-file={tmp_path}/n1.json"

    def test_a_file_without_acls_needs_a_confirmation(self, config, capsys):
        assert main(["operator", "migrate", config], {}) == 1
        assert "acl.enabled is false" in capsys.readouterr().err
        assert main(["operator", "migrate", config, "-without-acls"], {}) == 0
        assert f"{SINGLE.facts['roots']['ActiveRootID']} (active)" in capsys.readouterr().out

    def test_an_export_without_a_mac_needs_a_confirmation(self, config, capsys):
        command, file = ["operator", "recover", "import", config, "-without-acls"], str(SINGLE.path / "n1.export")
        assert main(["operator", "migrate", config, "-without-acls"], {}) == 0

        assert main([*command, file], {}) == 1
        assert "add -unauthenticated" in capsys.readouterr().err
        assert main([*command, "-unauthenticated", file], {}) == 0

    def test_the_way_back_of_the_manual_loses_no_file_also_if_it_is_repeated(self, config, tmp_path):
        def files(directory):
            return {name: (directory / name).read_bytes() for name in FILES if (directory / name).exists()}

        data = tmp_path / "data"
        manual = (ROOT / "deploy/older-releases.md").read_text()
        (script,) = re.findall(r"```sh\n(.+?)```", manual, re.DOTALL)
        assert main(["operator", "migrate", config, "-without-acls"], {}) == 0
        later = files(data)

        assert subprocess.call(["sh", "-c", script], cwd=data) == 0
        assert files(data) == files(SINGLE.path / "n1")
        assert [files(each) for each in data.glob("later.*")] == [later]
        assert subprocess.call(["sh", "-c", script], cwd=data) == 1
        assert files(data) == files(SINGLE.path / "n1")

    @pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
    def test_root_leaves_the_files_to_the_owner(self, config, tmp_path):
        os.chown(tmp_path / "data", 4711, 4711)

        assert main(["operator", "migrate", config, "-without-acls"], {}) == 0
        assert {file.stat().st_uid for file in (tmp_path / "data").iterdir()} == {4711}


class TestReplay:
    @pytest.fixture
    def saved(self):
        with (SINGLE.path / "backup.snap").open("rb") as file:
            return archive.read(file)[1]

    def command(self, operation, **members):
        return json.dumps([operation, 1, {"at": SINGLE.facts["at"], **members}]).encode()

    def test_a_restore_counts_only_with_its_commit(self, saved):
        pieces = [
            self.command("restore_chunk", request_id="r", number=number, piece=piece.decode(), key_ids=[])
            for number, piece in ((0, saved[:999]), (0, saved[:999]), (1, saved[999:]))
        ]
        commit = self.command("restore_commit", request_id="r", pieces=2, digest="")

        unfinished, done, source = replay(None, pieces), replay(None, [*pieces, commit]), replay(saved, [])

        assert (unfinished.index, unfinished.roots, unfinished.restoring) == (2, (), None)
        assert (done.ledger, done.acl.bootstrap_index) == (source.ledger, source.acl.bootstrap_index)

    def test_resealing_finds_values_by_their_former_names(self, saved):
        before, value = replay(saved, []), base64.b64encode(b"new").decode()
        cleanup = before.cleanups[-1]
        names = ("history/1/VaultSecrets", f"retiring/{cleanup.root_id}/{cleanup.epoch}/VaultSecrets")

        after = replay(
            saved, [self.command("reseal", expect_index=before.roots_index, values=[[name, value]]) for name in names]
        )

        assert after.index == before.index + 2
        assert dict(after.cleanups[-1].configuration.secrets) == {"VaultSecrets": b"new"}
