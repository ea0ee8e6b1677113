"""Real servers and agents of releases 0.3.0 and 0.4.0 beside those of this one.

``upgrade_test`` has the earlier releases, and ``rollback_test`` the latest one.
"""

import json
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path

import pytest
from cryptography import x509

from caserver.pki.ca_list import fingerprint
from caserver.pki.granted_names import host_names
from caserver.server.state.stored.level_numbers import HIGHEST_LEVEL
from tests.sim.mesh.verifiers import from_pem
from tests.testkit.api.granting import content, kubernetes_names
from tests.testkit.doubles.key_service import DOWN, KeyService
from tests.testkit.judges.invariants import verifies
from tests.testkit.processes.cluster import (
    ACL_SETTINGS,
    MANAGEMENT,
    Cluster,
    Node,
    wait_for,
)
from tests.testkit.processes.mixed_cluster import (
    CURRENT,
    FINISH,
    LEAF,
    ROOTS,
    Traffic,
    cli,
    in_one_wording,
    joined_agent,
    lead,
    level,
    read,
    send_snapshot,
    start,
    write,
)
from tests.testkit.processes.other_releases import V0_3, V0_4, installed
from tests.testkit.rigs.nodes import operator_root

pytestmark = pytest.mark.story


@pytest.fixture(scope="module")
def third():
    return installed(V0_3.commit)


@pytest.fixture(scope="module")
def fourth() -> dict[str, str]:
    return installed(V0_4.commit)


def steal_leaf(cluster: Cluster, name: str, program: dict[str, str]) -> str:
    """Join a host, kill its agent, and return its leaf."""
    with joined_agent(cluster, cluster.directory / name, program, HostName=name):
        return (cluster.directory / name / "files/cert.pem").read_text()


def check_revocation(asked: Node, name: str, stolen: str, program: dict[str, str]) -> None:
    """Revoke a host. When the command ends, the agents ``old`` and ``new`` must have dropped the root of its leaf."""
    printed = cli(asked, f"revoke -host={name} -settle=0s", program=program)

    assert f"Revoked: host {name}. Services refuse the stolen leaves" in printed
    (root,) = (listed["RootCert"] for listed in read(asked, ROOTS)["Roots"])
    assert not verifies(stolen, {root})
    for files in (asked.directory / "old/files", asked.directory / "new/files"):
        assert (files / "roots.pem").read_text() == root
        assert verifies((files / "cert.pem").read_text(), {root})


def test_hosts_are_revoked_during_and_after_the_upgrade_of_the_fourth_release(
    tmp_path: Path, fourth: dict[str, str]
) -> None:
    with Cluster(tmp_path, settings={"acl": ACL_SETTINGS}) as cluster, ExitStack() as stack:
        n1, n2, n3 = cluster
        for node in cluster:
            node.release = fourth
        cluster.start_ready()
        agents = [
            stack.enter_context(joined_agent(cluster, tmp_path / name, program, HostName=name))
            for name, program in (("old", fourth), ("new", CURRENT))
        ]

        assert cluster.stop(n1) == 0
        start(cluster, n1, CURRENT)
        # The release changes from the command to the server that it asks, and again from there to the leader.
        for name, program, asked, leader in (("first", fourth, n1, n2), ("second", CURRENT, n2, n1)):
            lead(cluster, leader)
            refusal = cli(asked, "operator upgrade finish", code=1, program=program)
            assert f"upgrade n2 ({V0_4.version}), n3 ({V0_4.version}); then {FINISH}" in in_one_wording(refusal)
            check_revocation(asked, name, steal_leaf(cluster, name, program), program)
            for command in ("status", "doctor", "hosts"):
                cli(asked, command, program=program)
        # A withdrawal causes a snapshot, at which a follower stops if its state has other bytes than the leader's.
        assert all("wrote a snapshot" in node.log for node in cluster)

        for node in (n2, n3):
            assert cluster.stop(node) == 0
            start(cluster, node, CURRENT)
        assert level(n3) == V0_4.level
        assert f"Cluster level {HIGHEST_LEVEL};" in cli(n3, "upgrade finish", program=fourth)
        check_revocation(n3, "third", steal_leaf(cluster, "third", fourth), fourth)
        for command in ("status", "doctor", "hosts"):
            cli(n3, command, program=fourth)

        assert not [node.name for node in cluster if "differs" in node.log or "Traceback" in node.log]
        assert not [agent.log for agent in agents if "Traceback" in agent.log]
        cluster.stop(n3)
        n3.release = fourth
        cluster.start(n3)
        assert n3.exit_code() == 1
        assert "run the caserver version that wrote it" in n3.log.splitlines()[-1]


@pytest.mark.parametrize("release", ["third", "fourth"])
def test_an_older_release_serves_a_grant_with_more_names_than_it_accepts(
    tmp_path: Path, request: pytest.FixtureRequest, release: str
) -> None:
    older = request.getfixturevalue(release)
    wanted = kubernetes_names()
    grant = f"connect ca service set db -dns={','.join(wanted)}"
    with Cluster(tmp_path, settings={"acl": ACL_SETTINGS}) as cluster:
        n1, n2, n3 = cluster
        for node in cluster:
            node.release = older
        cluster.start_ready()
        assert cluster.stop(n1) == 0
        start(cluster, n1, CURRENT)
        lead(cluster, n2)
        assert "give at most 8" in cli(n1, grant, code=1)
        lead(cluster, n1)
        cli(n2, grant, program=older)
        assert content(read(n3, f"{LEAF}db"))[0] == set(wanted)

        # The way back: the older release reads the log, signs, and restores its own backup.
        assert cluster.stop(n1) == 0
        start(cluster, n1, older)
        lead(cluster, n1)
        for command in ("snapshot save", "snapshot restore"):
            cli(n1, f"{command} {tmp_path}/backup.snap", program=older)
        cli(n1, "connect ca service set db -ttl=1h", program=older)
        with joined_agent(cluster, tmp_path / "db", older):
            leaf = x509.load_pem_x509_certificate((tmp_path / "db/files/cert.pem").read_bytes())
        assert set(host_names(leaf)) == set(wanted)
        cli(n1, "connect ca service set db -dns=db", program=older)
        assert not [node.name for node in cluster if "differs" in node.log or "Traceback" in node.log]


def test_a_cluster_of_the_third_release_is_upgraded_in_the_middle_of_a_revocation(tmp_path, third):
    connect, services = {"ca_config": {"csr_max_per_second": 0}}, [tmp_path / name / "files" for name in ("old", "new")]
    partner = operator_root("ec-256", trust_domain="eu.example", start=datetime.now(UTC))["RootCert"]
    (tmp_path / "partner.pem").write_text(partner)
    with Cluster(tmp_path, connect=connect, settings={"acl": ACL_SETTINGS}) as cluster, ExitStack() as agents:
        n1, n2, n3 = cluster
        for node in cluster:
            node.release = third
        cluster.start_ready()
        write(n1, "/v1/connect/ca/jwt-issuer", {})
        for name, program in (("old", third), ("new", CURRENT), ("stolen", third)):
            write(n1, f"/v1/connect/ca/service/{name}", {"DNSNames": [f"{name}.org"]})
            agents.enter_context(joined_agent(cluster, tmp_path / name, program, HostName=name))
        stolen = (tmp_path / "stolen/files/cert.pem").read_text()
        write(n1, "/v1/connect/ca/revoke?host=stolen")

        with Traffic(cluster, services) as traffic:
            traffic.replace(n1, CURRENT)
            for leader, asked in ((n2, n1), (n1, n2)):
                lead(cluster, leader)
                refused = asked.put("/v1/operator/upgrade/finish", token=MANAGEMENT)
                assert f"upgrade n2 ({V0_3.version}), n3 ({V0_3.version}); then {FINISH}" in in_one_wording(
                    refused.text
                )
                assert len(write(asked, "/v1/connect/ca/revoke").json()["RootIDs"]) == 1
                assert write(asked, "/v1/connect/ca/jwt", {"Service": "new", "Audiences": ["old"]}).json()["Token"]
                traffic.flows()
            send_snapshot(traffic, n2, third)  # n3 stops here if its state has other bytes than the leader's
            traffic.replace(n2, CURRENT)
            traffic.replace(n3, CURRENT)
            assert level(n3) == V0_3.level
            assert write(n3, "/v1/operator/upgrade/finish").json()["Level"] == HIGHEST_LEVEL
            traffic.flows()

        cli(n3, "connect ca revoke -host=stolen -settle=1s", program=third)
        (root,) = (each["RootCert"] for each in read(n3, ROOTS)["Roots"])
        source = f"-profile=file -trust-domain=eu.example -bundle={tmp_path}/partner.pem"
        cli(n3, f"connect ca partner add -service=old -service=new {source}")
        for files in services:
            wait_for("the partner", lambda file=files / "federated/eu.example.pem": file.exists() or None)
            chain = (files / "cert.pem").read_text()
            assert ((files / "roots.pem").read_text(), verifies(chain, {root})) == (root, True)
            assert from_pem(chain)[0].names == {f"{files.parent.name}.org"}
        assert not verifies(stolen, {root})
        assert not [node.name for node in cluster if "differs" in node.log or "Traceback" in node.log]
        cluster.stop(n3)
        n3.release = third
        cluster.start(n3)
        assert n3.exit_code() == 1
        assert "run the caserver version that wrote it" in n3.log.splitlines()[-1]


def test_the_commands_after_a_theft_work_with_servers_of_the_third_release(tmp_path, third):
    partner = operator_root("ec-256", trust_domain="eu.example", start=datetime.now(UTC))["RootCert"]
    (tmp_path / "token").write_text(MANAGEMENT)
    with Cluster(tmp_path, ["n1"], settings={"acl": ACL_SETTINGS}) as cluster:
        (node,) = cluster
        node.release = third
        cluster.start_ready()
        wait_for("the token", lambda: node.get("/v1/acl/tokens", token=MANAGEMENT).status == 200 or None)
        write(node, "/v1/connect/ca/partners", {"TrustDomain": "eu.example", "Profile": "file", "Bundle": partner})
        planted = write(node, "/v1/acl/token", {"Policies": [{"Name": "global-management"}]}).json()

        review = cli(node, "operator review -since=1h")

        assert review.startswith("Management tokens: 2")
        assert f"new       {planted['AccessorID']}" in review
        assert ("unknown   eu.example" in review, "\n  unchanged" in review) == (True, False)
        assert f"roots: {fingerprint(partner)[:32]}" in cli(node, "connect ca partner list")
        assert planted["AccessorID"] in cli(node, f"acl token replace -delete-others -token-file={tmp_path}/token")
        assert node.get("/v1/acl/tokens", token=planted["SecretID"]).status == 403


def test_one_server_seals_its_secret_beside_the_third_release_which_never_takes_the_sealed_form(tmp_path, third):
    service, file = KeyService(tmp_path / "service"), tmp_path / "cluster_secret"
    with Cluster(tmp_path, settings={"acl": ACL_SETTINGS}) as cluster:
        n1, n2, n3 = cluster
        settings = json.loads(n1.config_file.read_text())
        file.write_text(settings.pop("cluster_secret"))
        settings["cluster_secret_file"] = str(file)
        n1.config_file.write_text(json.dumps(settings))
        n3.release = third
        cluster.start_ready()
        lead(cluster, n3)

        n1.config_file.write_text(json.dumps({**settings, "cluster_secret_seal": service.commands}))
        cli(n1, f"secret seal -no-reload -config-file={n1.config_file}")
        service.before("open", DOWN)
        assert "Not in force: cluster_secret" in cli(n1, "reload", code=1)
        assert level(n2) == V0_3.level
        for asked, program in ((n2, CURRENT), (n3, third)):
            assert "SecretNotOpened: n1 could not open" in cli(asked, "connect ca doctor", code=1, program=program)
        service.before("open", "")
        cluster.stop(n1)
        cluster.restart(n1)
        cluster.wait_ready()

        n1.config_file.write_text(json.dumps(settings))
        assert "cluster_secret_file: not base64" in cli(n1, f"validate {n1.config_file}", code=1, program=third)
