"""``agent -restore`` founds a cluster from a snapshot."""

import json
from datetime import datetime

import pytest

from caserver.cli import main
from caserver.server.keys.keyring import Keyring, decode_secret
from tests.testkit.judges.invariants import verifies
from tests.testkit.processes.cluster import Cluster, run_cli
from tests.testkit.processes.snapshots import OTHER_SECRET, SECRET, roots, saved
from tests.testkit.waiting import HANG_LIMIT

SINGLE = {"cluster_secret": SECRET}


@pytest.fixture(scope="module")
def backup(tmp_path_factory):
    """A snapshot of a single server, and its answer for the roots."""
    directory = tmp_path_factory.mktemp("lost")
    with Cluster(directory, ("old",), settings=SINGLE).start_ready() as cluster:
        (directory / "backup.snap").write_bytes(saved(cluster.nodes[0]))
        return directory / "backup.snap", cluster.nodes[0].get("/v1/connect/ca/roots").json()


def test_a_server_without_the_flag_creates_no_root_and_a_restart_restores_nothing(tmp_path, backup, capsys):
    file, bundle = backup
    with Cluster(tmp_path, secret=SECRET) as cluster:
        first, *forgotten = cluster.nodes
        first.extra = (f"-restore={file}",)
        cluster.start()
        for node in forgotten:
            cluster.wait_for_log("give -restore the same file", node)
            cluster.kill(node)
            node.extra = first.extra
        cluster.start(*forgotten)
        cluster.wait_ready()

        leaf = first.get("/v1/agent/connect/ca/leaf/web").json()["CertPEM"]
        assert verifies(leaf, {bundle["Roots"][0]["RootCert"]})
        assert all(
            "cannot know what happened" in node.log and "cluster initialized" not in node.log for node in cluster
        )

        assert first.put("/v1/connect/ca/rotate").status == 200
        first.extra = ("-restore=gone.snap",)
        cluster.kill(first)
        cluster.start(first)
        cluster.wait_ready()
        assert ("ignored -restore" in first.log, len(roots(first))) == (True, 2)

        for flags, left in ((["-dry-run"], 2), ([], 1)):
            assert main(["snapshot", "restore", f"-http-addr={first.url}", *flags, str(file)], {}) == 0
            assert f"root  {bundle['ActiveRootID']}  becomes active" in capsys.readouterr().out
            assert len(roots(first)) == left


def test_a_server_that_lost_its_disk_again_does_not_vote_with_the_snapshot(tmp_path, backup):
    with Cluster(tmp_path, secret=SECRET) as cluster:
        for node in cluster:
            node.extra = (f"-restore={backup[0]}",)
        lost = cluster.start_ready().followers()[0]
        assert lost.put("/v1/connect/ca/rotate").status == 200
        cluster.kill(lost)
        lost.wipe()

        cluster.start(lost)
        assert (lost.process.wait(HANG_LIMIT), "start it with -rejoin" in lost.log) == (1, True)

        lost.extra = (*lost.extra, "-rejoin")
        cluster.start(lost)
        cluster.wait_ready()
        assert len(roots(lost)) == 2


@pytest.mark.parametrize(
    ("settings", "name", "said"),
    [
        ({}, "backup.snap", "set cluster_secret"),
        ({"cluster_secret": OTHER_SECRET}, "backup.snap", "is sealed with key"),
        (SINGLE, "missing.snap", "No such file"),
        (SINGLE, "old.json", "is not a snapshot"),
        (SINGLE, "", "needs the path"),
    ],
    ids=["no secret", "other secret", "no file", "no snapshot", "empty"],
)
def test_a_refused_snapshot_leaves_the_directory_empty(tmp_path, backup, settings, name, said):
    with Cluster(tmp_path, ("n1",), settings=settings) as cluster:
        (node,) = cluster.nodes
        ended = run_cli("agent", f"-config-file={node.config_file}", f"-restore={name and backup[0].with_name(name)}")

    assert ended.returncode != 0
    assert said in ended.stdout + ended.stderr
    assert not [each for each in node.data_dir.glob("*") if each.stat().st_size]


def test_inspect_shows_date_trust_domain_and_roots(backup, capsys):
    file, bundle = backup
    main(["snapshot", "inspect", "-format=json", str(file)], {})
    shown = json.loads(capsys.readouterr().out)
    main(["snapshot", "inspect", str(file)], {})

    assert shown["TrustDomain"] == bundle["TrustDomain"]
    assert (shown["SealingKey"],) == tuple(Keyring([decode_secret(SECRET)]).key_ids)
    assert abs(datetime.fromisoformat(shown["Saved"]).timestamp() - file.stat().st_mtime) < 60
    assert f"Root         {bundle['ActiveRootID']}  active" in capsys.readouterr().out


def test_the_audit_trail_names_the_restore_and_a_withdrawal(tmp_path, backup):
    (file, bundle), trail = backup, tmp_path / "audit.log"
    with Cluster(tmp_path, ("n1",), settings={**SINGLE, "audit": {"file": str(trail)}}) as cluster:
        (node,) = cluster.nodes
        node.extra = (f"-restore={file}",)
        cluster.start_ready()
        for step in ("distrust", f"withdraw?root={bundle['ActiveRootID']}"):
            node.put(f"/v1/connect/ca/{step}").json()

    lines = {each.get("operation"): each for each in map(json.loads, trail.read_text().splitlines())}
    assert [lines["RestoreAtStart"]["roots"]] == lines["PruneRoots"]["withdrawn"] == [bundle["ActiveRootID"]]
