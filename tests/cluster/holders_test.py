"""Holders that are behind after a rotation, on real servers that restart, hang and die."""

import shutil

import pytest

from tests.testkit.processes.cluster import ACL_SETTINGS, MANAGEMENT, Cluster, run_cli, wait_for
from tests.testkit.processes.workload_agent import WorkloadAgent

LEAF = "/v1/agent/connect/ca/leaf/"


def cli(node, words):
    done = run_cli("connect", "ca", *words.split(), f"-http-addr={node.url}", environ={"CONSUL_HTTP_TOKEN": MANAGEMENT})
    assert done.returncode == 0, done.stderr
    return " ".join((done.stdout + done.stderr).split())


def read(node, path):
    return node.get(path, token=MANAGEMENT).json()


def behind(node):
    """Return for each service on a former root its number of holders there, and whether others are unknown."""
    found = read(node, "/v1/connect/ca/leaves?root=former")["Leaves"]
    return {each["Service"]: (each["HoldersBehind"], each["HoldersUnknown"]) for each in found}


def agent_of_host(home, node):
    """Return the agent of a host, which logs in and gets a new leaf of ``shop``."""
    out = home / "run"
    shutil.rmtree(out, ignore_errors=True)
    out.mkdir(parents=True)
    if not (home / "token").exists():
        made = node.put("/v1/acl/join-token", {"Services": ["shop"], "Description": home.name}, token=MANAGEMENT)
        (home / "token").write_text(made.json()["JoinToken"])
    join = f'join {{ token_file = "{home}/token" key_file = "{home}/key" }}'
    (out / "w.hcl").write_text(f'servers = ["{node.url}"]\n{join}\nworkload "shop" {{ directory = "{out}/shop" }}')
    return WorkloadAgent(out, f"-config-file={out}/w.hcl")


def test_the_host_that_is_behind_stays_known(tmp_path):
    with Cluster(tmp_path, settings={"acl": ACL_SETTINGS}).start_ready() as cluster:
        leader, (one, other) = cluster.leader(), cluster.followers()
        root = read(one, "/v1/connect/ca/roots")["ActiveRootID"]
        with agent_of_host(tmp_path / "east", one), agent_of_host(tmp_path / "west", leader):
            pass
        read(one, f"{LEAF}web")
        read(one, f"{LEAF}batch")

        cluster.pause(other)
        one.put("/v1/connect/ca/distrust", token=MANAGEMENT).json()
        assert "shop on host west" in cli(one, f"withdraw -dry-run {root}")
        cluster.resume(other)
        expected = {"batch": (1, False), "shop": (1, False)}
        with agent_of_host(tmp_path / "east", other):  # it is ready before it has reported
            read(other, f"{LEAF}web")
            wait_for("equal answers", lambda: all(behind(node) == expected for node in cluster) or None)

        for node, end in ((leader, cluster.kill), (one, cluster.stop), (other, cluster.stop)):
            end(node)
            cluster.restart(node)
            cluster.wait_ready()
            cluster.leader()

        wait_for("the receipts", lambda: all(behind(node) == expected for node in cluster) or None)
        for words in ("status", "leaves -root=former", f"withdraw -dry-run {root}", f"withdraw {root}"):
            text = cli(other, words)
            assert ("host west" in text, "host east" in text, "unknown" in text) == (True, False, False), text


@pytest.mark.parametrize("servers", [["n1"], ["n1", "n2", "n3"]], ids=len)
def test_the_reader_of_a_cached_leaf_stays_known_when_all_servers_stop(tmp_path, servers):
    with Cluster(tmp_path, servers, settings={"acl": ACL_SETTINGS}).start_ready() as cluster:
        read(cluster.leader(), f"{LEAF}web?holder=laptop")

        for end in (cluster.stop, cluster.kill):
            for node in cluster:
                end(node)
            for node in cluster:
                cluster.restart(node)
            cluster.wait_ready()

        cli(cluster.leader(), "rotate")
        wait_for("the holder", lambda: all(behind(node) == {"web": (1, False)} for node in cluster) or None)
        assert "on laptop" in cli(cluster.leader(), "status")


def test_a_pod_that_returns_without_its_files_does_not_stay_behind(tmp_path):
    with Cluster(tmp_path, ["n1"], settings={"acl": ACL_SETTINGS}).start_ready() as cluster:
        node = cluster.leader()
        token = node.put("/v1/acl/token", {"ServiceIdentities": [{"ServiceName": "shop"}]}, token=MANAGEMENT).json()

        def agent(name, settings):
            (home := tmp_path / name).mkdir(exist_ok=True)
            (home / "notify").unlink(missing_ok=True)
            (home / "w.hcl").write_text(f'{settings}\nworkload "shop" {{ directory = "{home}/shop" }}')
            environ = {"CONSUL_HTTP_ADDR": node.url, "CONSUL_HTTP_TOKEN": token["SecretID"]}
            return WorkloadAgent(home, f"-config-file={home}/w.hcl", environ=environ)

        def names():
            found = read(node, "/v1/connect/ca/leaves?root=former")["Leaves"]
            return [each["Holder"].rpartition(" on ")[2] for service in found for each in service["Behind"]]

        for name, ephemeral in (("node", "false"), ("ended", "true"), ("restarted", "true")):
            with agent(name, f'holder = "{name}"\nephemeral = {ephemeral}') as running:
                assert running.stop() == 0
        with agent("restarted", 'holder = "restarted"\nephemeral = true'):  # its files have a released leaf
            wait_for("a new leaf", lambda: read(node, "/v1/connect/ca/status")["Leaves"] == 4 or None)
        cli(node, "rotate")
        assert names() == ["node", "restarted"]

        shutil.rmtree(tmp_path / "node")
        with agent("node", 'holder = "node"'):
            wait_for("the report of the successor", lambda: names() == ["restarted"] or None)
