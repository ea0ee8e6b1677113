"""Holders that are behind after a rotation, on real servers that restart, hang and die."""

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


def run_host(home, node):
    """Let the agent of a host log in and get a new leaf of ``shop``."""
    out = home / node.name
    out.mkdir(parents=True)
    if not (home / "token").exists():
        made = node.put("/v1/acl/join-token", {"Services": ["shop"], "Description": home.name}, token=MANAGEMENT)
        (home / "token").write_text(made.json()["JoinToken"])
    join = f'join {{ token_file = "{home}/token" key_file = "{home}/key" }}'
    (out / "w.hcl").write_text(f'servers = ["{node.url}"]\n{join}\nworkload "shop" {{ directory = "{out}/shop" }}')
    with WorkloadAgent(out, f"-config-file={out}/w.hcl"):
        pass


def test_the_host_that_is_behind_stays_known(tmp_path):
    with Cluster(tmp_path, settings={"acl": ACL_SETTINGS}).start_ready() as cluster:
        leader, (one, other) = cluster.leader(), cluster.followers()
        root = read(one, "/v1/connect/ca/roots")["ActiveRootID"]
        run_host(tmp_path / "east", one)
        run_host(tmp_path / "west", leader)
        read(one, f"{LEAF}web")
        read(one, f"{LEAF}batch")

        cluster.pause(other)
        one.put("/v1/connect/ca/distrust", token=MANAGEMENT).json()
        assert "shop on host west" in cli(one, f"withdraw -dry-run {root}")
        cluster.resume(other)
        run_host(tmp_path / "east", other)
        read(other, f"{LEAF}web")
        expected = {"batch": (1, False), "shop": (1, False)}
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
