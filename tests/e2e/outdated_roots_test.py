"""``doctor -tls`` with real programs that nobody tells about new roots."""

from __future__ import annotations

import json
import os
import shutil
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta

import pytest

from caserver.cli import main
from tests.testkit.processes.cluster import LOOPBACK, Cluster, run_cli
from tests.testkit.programs import units
from tests.testkit.programs.examples import ANY_SERVICE, Machine, run_nginx, run_postgresql

pytestmark = [
    pytest.mark.story,
    pytest.mark.skipif(os.geteuid() != 0, reason="only root can start programs as their own users"),
]


@pytest.mark.parametrize(
    ("program", "port"), [("etcd", 2379), ("mosquitto", 8883), ("nginx", 8443), ("postgres", 5432)]
)
def test_outdated_roots_are_found_before_they_break_anything(tmp_path, capsys, program, port):
    if not shutil.which(program):
        pytest.skip(f"{program} is not installed")

    def leaf(name):
        issued = node.get(f"/v1/agent/connect/ca/leaf/{name}").json()
        (tmp_path / name).write_text(issued["CertPEM"] + issued["PrivateKeyPEM"])
        return f"-cert={tmp_path / name}", f"-key={tmp_path / name}"

    def doctor(*flags, name="peer roots"):
        address = f"-tls={LOOPBACK}:{machine.port(port)}"
        main(["connect", "ca", "doctor", f"-http-addr={node.url}", "-format=json", address, *flags], {})
        return [each for each in json.loads(capsys.readouterr().out)["Checks"] if each["Name"] == name]

    with ExitStack() as stack:
        (node,) = stack.enter_context(Cluster(tmp_path, ["n1"], dev=True)).start_ready()
        texts = {'"systemctl"': '"true"', **ANY_SERVICE}
        machine = stack.enter_context(Machine([node.url], texts))
        assert run_cli("workload", "-once", f"-config-file={machine.example('workload.hcl')}").returncode == 0
        if program == "nginx":
            shutil.copy(machine.example("nginx/server.conf"), machine.directory / "conf.d")
            run_nginx(machine)
        elif program == "postgres":
            run_postgresql(machine)
        else:
            stack.enter_context(getattr(units, program)(machine)).wait_until_started()
        old, root = leaf("old"), node.get("/v1/connect/ca/roots").json()["ActiveRootID"]
        assert [each["Remedy"] for each in doctor(*old)] == [""]
        (peer,) = doctor(*old, name="peer")
        assert (peer["Severity"], "HTTP status" in peer["Result"]) == ("ok", program == "nginx")

        node.put("/v1/connect/ca/distrust").json()
        (outdated,), (without_leaf,) = doctor(*leaf("new")), doctor()
        assert "exec_roots" in outdated["Remedy"]
        left = datetime.fromisoformat(outdated["FailsAt"]) - datetime.now(UTC)
        assert abs(left - timedelta(days=7)) < timedelta(hours=1)
        assert "not checked" in without_leaf["Result"] if program == "mosquitto" else without_leaf == outdated

        node.put(f"/v1/connect/ca/withdraw?root={root}").json()
        assert "has withdrawn" in doctor(*old if program == "mosquitto" else ())[-1]["Result"]
