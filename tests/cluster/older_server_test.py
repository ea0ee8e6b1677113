"""Short commands against a real server of release 0.3.0."""

from caserver.cli import main
from tests.testkit.processes.cluster import ACL_SETTINGS, MANAGEMENT, Cluster, wait_for
from tests.testkit.processes.other_releases import V0_3, installed

NEWER = ("barred", "barred add -method=aws vm-1", "readmit vm-1", "invite -method=aws")


def test_a_command_that_the_server_does_not_know_points_to_an_upgrade(tmp_path, capsys):
    with Cluster(tmp_path, ["n1"], settings={"acl": ACL_SETTINGS}) as cluster:
        (node,) = cluster
        node.release = installed(V0_3.commit)
        cluster.start_ready()
        wait_for("the token", lambda: node.get("/v1/acl/tokens", token=MANAGEMENT).status == 200 or None)
        environ = {"CASERVER_HTTP_ADDR": node.url, "CASERVER_HTTP_TOKEN": MANAGEMENT}

        for command in NEWER:
            assert main(command.split(), environ) == 1
            assert "older release; `caserver upgrade` shows" in capsys.readouterr().err, command

        assert main(["upgrade"], environ) == 0
        assert "0.3.0" in capsys.readouterr().out
        assert main(["hosts", "delete", "web-1"], environ) == 1  # an unknown object has the same status, 404
        assert "older release" not in capsys.readouterr().err
