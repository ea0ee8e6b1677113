"""All servers are lost, and the backup lacks a host. Its real agent calls the new cluster."""

import pytest

from tests.testkit.judges.invariants import verifies
from tests.testkit.processes.cluster import MANAGEMENT, free_ports, keygen, wait_for
from tests.testkit.processes.joining import admin, invited, servers, started
from tests.testkit.processes.workload_agent import host

NAMED = "web at 127.0.0."


def is_named(node):
    findings = node.get("/v1/operator/checks", token=MANAGEMENT).json()["Findings"]
    return any(each["Code"] == "HostsMissing" and NAMED in each["Result"] for each in findings)


@pytest.mark.parametrize("has_only_files", [False, True], ids=["running", "restarted after a rotation"])
def test_a_host_from_after_the_backup_is_named_until_it_joins_again(tmp_path, capsys, has_only_files):
    secret, (port,), late = keygen(), free_ports(1), tmp_path / "late"
    with servers(tmp_path / "first", secret, port) as first:
        admin(started(first), "snapshot", "save", str(tmp_path / "backup.snap"))
        if has_only_files:
            admin(first, "rotate")
        invited(first, late.with_suffix(".join"))
        with host(late) as agent, servers(tmp_path / "second", secret, port) as restored:
            if has_only_files:
                agent.stop()
            first.close()
            for node in restored:
                node.extra.append(f"-restore={tmp_path}/backup.snap")
            started(restored)
            if has_only_files:
                agent.start()

            wait_for("the warning at all servers", lambda: all(map(is_named, restored)) or None)
            capsys.readouterr()
            admin(restored, "status")
            assert NAMED in capsys.readouterr().out

            admin(restored, "tokens", "create", "-service-identity=shop")
            admin(restored, "revoke", "-service=shop", "-dry-run")
            assert f"backup lacks: {NAMED}" in " ".join("".join(capsys.readouterr()).split())

            late.with_suffix(".join").unlink()
            invited(restored, late.with_suffix(".join"))
            agent.reload()
            wait_for("the end of the warning", lambda: not any(map(is_named, restored)) or None)
            (root,) = (each["RootCert"] for each in restored.leader().get("/v1/connect/ca/roots").json()["Roots"])
            wait_for("a valid leaf", lambda: verifies((late / "web/cert.pem").read_text(), {root}) or None)
