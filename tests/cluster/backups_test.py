"""Automatic backups of real servers."""

import json
import os
import shutil
import subprocess

import pytest

from tests.testkit.processes.cluster import Cluster, keygen, run_cli, wait_for


def back_up(node, directory):
    config = json.loads(node.config_file.read_text())
    config["snapshot"] = {"dir": str(directory), "interval": "1s", "retain": 1}
    node.config_file.write_text(json.dumps(config))
    assert node.put("/v1/agent/reload").status == 200


def overdue(node):
    problems = node.get("/v1/status/ready").json()["Degraded"]
    return next((each["Reason"] for each in problems if each["Code"] == "BackupOverdue"), None)


def test_doctor_shows_the_overdue_backup_of_a_follower_at_every_server(tmp_path):
    shared, wrong = tmp_path / "backups", tmp_path / "file"
    wrong.touch()
    with Cluster(tmp_path).start_ready() as cluster:
        follower = cluster.followers()[0]
        for node in cluster:
            back_up(node, wrong / "below" if node is follower else shared)
        assert "Not a directory" in wait_for("the problem", lambda: overdue(follower))
        for node in cluster:
            report = run_cli("connect", "ca", "doctor", f"-http-addr={node.url}")
            assert (report.returncode, report.stdout.count(f"BackupOverdue: {follower.name} cannot")) == (1, 1)
        assert 'caserver_degraded{code="BackupOverdue"} 1' in follower.get("/v1/agent/metrics?format=prometheus").text

        back_up(follower, shared)
        cluster.wait_for_log("backup written", follower)

        assert overdue(follower) is None
        assert "\ncaserver_backup_age_seconds " in follower.get("/v1/agent/metrics?format=prometheus").text
    assert {path.name.split("-")[1] for path in shared.glob("*.snap")} == {"n1", "n2", "n3"}


def test_a_hanging_disk_stops_neither_signing_nor_shutdown(tmp_path):
    settings = {"snapshot": {"dir": str(tmp_path / "backups")}, "audit": {"file": str(tmp_path / "audit.log")}}
    with Cluster(tmp_path, ["n1"], settings=settings).start_ready() as cluster:
        node = cluster.wait_for_log("backup written")
        cluster.stop(node)
        (file,) = (tmp_path / "backups").iterdir()
        assert file.name in (tmp_path / "audit.log").read_text()
        file.unlink()
        os.mkfifo(file)
        cluster.start_ready()

        with file.open("wb"):  # returns when the server reads; it never gets a byte
            assert node.get("/v1/agent/connect/ca/leaf/web").status == 200
            assert cluster.stop(node) == 0


def test_a_server_stops_beside_backups_that_contradict_it_until_one_is_restored(tmp_path):
    backups, old = tmp_path / "backups", tmp_path / "old"
    settings = {"snapshot": {"dir": str(backups)}, "cluster_secret": keygen()}
    with Cluster(tmp_path, ["n1"], settings=settings).start_ready() as cluster:
        node = cluster.wait_for_log("backup written")
        first = shutil.copy(*backups.glob("*.snap"), tmp_path / "first.snap")
        cluster.stop(node)
        shutil.copytree(node.data_dir, old)
        cluster.start_ready()
        assert node.put("/v1/connect/ca/rotate").status == 200
        wait_for("the next backup", lambda: next(backups.glob("*2.snap"), None))
        cluster.stop(node)
        before = sorted(backups.iterdir())

        for data, said in ((None, "would create a second CA"), (old, "data_dir is an older copy")):
            shutil.rmtree(node.data_dir, ignore_errors=True)
            if data:
                shutil.copytree(data, node.data_dir)
            ended = run_cli("agent", f"-config-file={node.config_file}")
            printed = ended.stdout + ended.stderr
            assert (ended.returncode, said in printed, "agent started" in printed) == (78, True, False)
        assert sorted(backups.iterdir()) == before

        node.wipe()
        node.extra = (f"-restore={first}",)
        cluster.start_ready()
        assert len(node.get("/v1/connect/ca/roots").json()["Roots"]) == 1


@pytest.fixture
def small_disk(tmp_path):
    command = ["mount", "-t", "tmpfs", "-o", "size=32m,mode=0700", "caserver-test", tmp_path]
    if subprocess.run(command, capture_output=True, check=False).returncode != 0:
        pytest.skip("no small disk can be mounted")
    yield tmp_path
    subprocess.run(["umount", tmp_path], check=True)


def test_a_filling_disk_keeps_the_last_file_and_room_for_the_journal(small_disk):
    with Cluster(small_disk, ["n1"]).start_ready() as cluster:
        node, ballast = cluster.leader(), small_disk / "ballast"
        back_up(node, small_disk / "backups")
        cluster.wait_for_log("backup written")
        ballast.write_bytes(bytes(shutil.disk_usage(small_disk).free - (4 << 20)))

        assert "must leave 8 MiB free" in wait_for("the problem", lambda: overdue(node))
        assert node.get("/v1/agent/connect/ca/leaf/web").status == 200
        (last,) = (small_disk / "backups").iterdir()
        assert node.put("/v1/snapshot", last.read_bytes()).status == 200

        ballast.unlink()
        wait_for("the next backup", lambda: overdue(node) is None or None)
