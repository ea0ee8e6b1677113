"""Servers that Kubernetes restarts on empty volumes. ``scripts/kube`` does the same with the chart and a kubelet."""

import json
import re
import shutil
from functools import partial

import pytest

from tests.testkit.processes.cluster import ACL_SETTINGS, MANAGEMENT, Cluster, run_cli, wait_for

IN_POD = {"KUBERNETES_SERVICE_HOST": "127.0.0.1"}
JOINS = {"CASERVER_JOIN_EXISTING": "true"}


def cli(node, *words, token=MANAGEMENT):
    return run_cli(*words, environ={"CASERVER_HTTP_ADDR": node.url, "CASERVER_HTTP_TOKEN": token})


def values_to_change(node):
    """Return the values of the chart in the remedies of a cluster whose servers have all told their condition."""

    def settled():
        checks = json.loads(cli(node, "status", "-format=json").stdout)["Checks"]
        return checks if {check["Code"] for check in checks} <= {"", "NotForProduction"} else None

    remedies = [check["Remedy"] for check in wait_for("all servers to answer", settled) if "volume" in check["Result"]]
    return [re.search(r"servers\.\w+", remedy)[0] for remedy in remedies]


def restart(cluster, *nodes, environ, flags=(), empty=False):
    for node in nodes:
        cluster.kill(node)
        node.environ, node.extra = environ, [*flags]
        if empty:
            shutil.rmtree(node.data_dir)
    cluster.start(*nodes)


def next_step(node, words, token=MANAGEMENT):
    said = cli(node, "status", token=token).stdout
    return words in " ".join(said.partition("\nNext:")[2].split()) or None


@pytest.fixture
def cluster(tmp_path):
    settings = {"acl": ACL_SETTINGS, "performance": {"raft_multiplier": 2, "rpc_hold_timeout": "2s"}}
    with Cluster(tmp_path, settings=settings) as cluster:
        yield cluster.start_ready()


def test_only_a_pod_that_could_begin_anew_causes_a_warning(cluster):
    first, _, last = cluster
    assert values_to_change(first) == []

    for environ, flags, values in (
        (IN_POD, (), ["servers.joinExisting"]),
        (IN_POD | JOINS, ["-restore=backup.snap"], ["servers.restoreFrom"]),
        (IN_POD, ["-restore=backup.snap", "-rejoin"], []),
        (IN_POD | JOINS, (), []),
    ):
        restart(cluster, last, environ=environ, flags=flags)
        cluster.wait_ready()

        assert values_to_change(first) == values


def test_the_state_of_one_survivor_outlasts_all_volumes(cluster, tmp_path):
    survivor, *lost = cluster
    backup, token_file = tmp_path / "backup.snap", tmp_path / "management.token"
    token_file.write_text(MANAGEMENT)
    assert cli(survivor, "tokens", "replace", f"-token-file={token_file}", token="").returncode == 0
    token = token_file.read_text().strip()
    root = survivor.get("/v1/connect/ca/roots?consistent").json()["ActiveRootID"]
    assert next_step(survivor, "help lost-token")

    restart(cluster, *lost, environ=IN_POD | JOINS, empty=True)
    wait_for("the advice for a lost majority", partial(next_step, lost[0], "help lost-majority", token))
    assert cli(survivor, "backup", "-stale", str(backup), token=token).returncode == 0

    restart(cluster, *cluster, environ=IN_POD | JOINS, empty=True)
    wait_for("the advice to restore", partial(next_step, survivor, "help restore", token))
    assert cli(survivor, "tokens").returncode == 1

    restart(cluster, *cluster, environ=IN_POD | JOINS, flags=[f"-restore={backup}"], empty=True)
    cluster.wait_ready()
    assert survivor.get("/v1/connect/ca/roots").json()["ActiveRootID"] == root
    assert (cli(survivor, "tokens", token=token).returncode, cli(survivor, "tokens").returncode) == (0, 1)

    said = cli(survivor, "status", token=token).stdout
    assert said.index("before the restore still work") < said.index("flag -restore"), "that flag ends the warning"
    assert cli(survivor, "tokens", "replace", "-delete-others", f"-token-file={token_file}", token="").returncode == 0
    assert "before the restore still work" not in cli(survivor, "status", token=token_file.read_text().strip()).stdout


def test_a_server_whose_backup_is_gone_joins_only_if_it_may(cluster, tmp_path):
    node, flags = cluster.node("n2"), [f"-restore={tmp_path}/deleted.snap"]
    restart(cluster, node, environ=IN_POD, flags=flags, empty=True)
    assert (node.exit_code(), "name a snapshot that this user can read" in node.log) == (1, True)

    restart(cluster, node, environ=IN_POD | JOINS, flags=flags)

    cluster.wait_for_log("promoted to voter", node)


def test_a_restore_that_one_server_has_missed_ends_by_its_advice(cluster, tmp_path):
    *others, late = cluster
    backup, starts = tmp_path / "backup.snap", partial(restart, cluster, environ=IN_POD | JOINS, empty=True)
    assert cli(late, "backup", str(backup)).returncode == 0
    cluster.kill(late)
    starts(*others, flags=[f"-restore={backup}"])

    starts(late, flags=[f"-restore={tmp_path}/missing.snap"])

    wait_for("the advice", partial(next_step, others[0], f"move the data directory of {late.name} away"))
    own = "move the data directory of this server away"
    wait_for("its own advice", lambda: own in " ".join(cli(late, "doctor").stdout.split()) or None)
    assert "ignored -restore" in late.log
    starts(late, flags=[f"-restore={backup}"])
    cluster.wait_ready()


def test_a_restored_server_that_was_started_with_rejoin_gets_the_same_advice(cluster, tmp_path):
    *others, early = cluster
    backup = tmp_path / "backup.snap"
    assert cli(early, "backup", str(backup)).returncode == 0
    restores = partial(restart, cluster, environ={}, flags=[f"-restore={backup}"], empty=True)
    for node in others:
        cluster.kill(node)
    restores(early)
    wait_for("its state", partial(next_step, early, "with the same backup"))
    restart(cluster, early, environ={}, flags=["-rejoin"])

    restores(*others)

    wait_for("the advice", partial(next_step, others[0], f"move the data directory of {early.name} away"))
    restores(early)
    cluster.wait_ready()


def test_a_single_server_whose_backup_is_gone_has_nobody_to_join(tmp_path):
    with Cluster(tmp_path, ["n1"]) as cluster:
        (node,) = cluster
        node.environ, node.extra = IN_POD | JOINS, [f"-restore={tmp_path}/deleted.snap"]

        cluster.start(node)

        assert (node.exit_code(), "name a snapshot that this user can read" in node.log) == (1, True)


def test_a_server_that_may_not_join_names_its_runbook(cluster):
    node = cluster.node("n2")

    restart(cluster, node, environ=IN_POD, empty=True)

    assert node.exit_code() == 1
    assert "caserver help lost-server" in node.log


def test_a_survivor_that_is_stopped_at_once_still_saves_the_last_change(cluster, tmp_path):
    survivor, *lost = cluster
    created = survivor.put("/v1/acl/policy", {"Name": "last"}, token=MANAGEMENT).json()
    path = f"/v1/acl/policy/{created['ID']}?stale"
    wait_for("the survivor to apply it", lambda: survivor.get(path, token=MANAGEMENT).status == 200 or None)
    for node in lost:
        cluster.kill(node)

    assert cluster.stop(survivor) == 0
    cluster.restart(survivor)

    wait_for("the survivor to answer", partial(next_step, survivor, "help"))
    saved = cli(survivor, "backup", "-stale", "-format=json", str(tmp_path / "backup.snap"))
    assert saved.returncode == 0, saved.stderr
    assert json.loads(saved.stdout)["Index"] >= created["CreateIndex"]
