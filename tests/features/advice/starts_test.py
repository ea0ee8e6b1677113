"""A server refuses to start because of a slip of its operator. The refusal must name that slip first."""

import json

import pytest

from tests.testkit.operator.obeying import Hand, Operator, Printed, wrong
from tests.testkit.processes.cluster import Cluster, keygen, run_cli, wait_for

pytestmark = pytest.mark.slow


class Starting:
    """A place where each command starts one server, and prints its reason if the server ends."""

    patience = 0.0

    def __init__(self, cluster, node):
        self.cluster, self.node = cluster, node

    async def type(self, _words):
        node, seen = self.node, len(self.node.log)
        self.cluster.start(node)
        wait_for("its end or a leader", lambda: not node.running or self._is_ready() or None)
        lines = [json.loads(line) for line in node.log[seen:].splitlines()]
        errors = [line["reason"] for line in lines if line["@level"] == "error" and "reason" in line]
        return Printed(0 if node.running else node.exit_code(), "\n".join(errors))

    def _is_ready(self):
        return (reply := self.node.try_get("/v1/status/leader")) and reply.status == 200 and reply.json()

    async def wait(self, _seconds):
        pass

    def broken_calls(self):
        return set()


def configure(node, **settings):
    node.config_file.write_text(json.dumps(json.loads(node.config_file.read_text()) | settings))


@pytest.mark.parametrize(("servers", "has_backups"), [(1, True), (3, True), (3, False)])
async def test_a_wrong_path_in_data_dir(tmp_path, servers, has_backups):
    settings = {"log_json": True} | ({"snapshot": {"dir": str(tmp_path / "backups")}} if has_backups else {})
    with Cluster(tmp_path, ("n1", "n2", "n3")[:servers], settings=settings).start_ready() as cluster:
        node = cluster.node("n1")
        if has_backups:
            cluster.wait_for_log("backup written", node)
        cluster.stop(node)
        configure(node, data_dir=str(tmp_path / "typo"))
        operator = Operator(
            Starting(cluster, node),
            Hand("correct the path", lambda: configure(node, data_dir=str(node.data_dir))),
            wrong("-rejoin|move .* away"),
            facts=["data_dir was changed"],
        )

        await operator.achieve("caserver server")


@pytest.mark.parametrize(("flags", "has_lock"), [((), True), (("-restore=backup.snap",), True), ((), False)])
def test_a_second_start_says_that_the_server_runs(tmp_path, flags, has_lock):
    settings = {"audit": {"file": str(tmp_path / "audit.log")}, "cluster_secret": keygen()}
    with Cluster(tmp_path, ("n1",), settings=settings).start_ready() as cluster:
        (node,) = cluster
        if not has_lock:
            (node.data_dir / "lock").unlink()

        second = run_cli("server", f"-config-file={node.config_file}", *flags)

        said = second.stdout + second.stderr
        assert (second.returncode, "n1 already runs" in said, "audit.file" in said) == (1, True, False), said
        assert node.get("/v1/status/ready").status == 200


def test_an_audit_file_that_cannot_be_opened_is_not_blamed_on_data_dir(tmp_path):
    with Cluster(tmp_path, ("n1",), settings={"audit": {"file": str(tmp_path)}}) as cluster:
        (node,) = cluster
        cluster.start()

        assert node.exit_code() == 1
        assert f"audit.file: {tmp_path}: Is a directory; move away the directory" in node.log
