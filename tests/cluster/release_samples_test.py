"""Real servers on the stored samples. Their active root is valid for a hundred years."""

import json
import re
import shutil
import socket
import subprocess
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import jwt
import pytest

from caserver.cli import main
from caserver.pki.host_proof import make_proof
from tests.features.post_quantum.rig import key_of
from tests.releases.samples import (
    BUILTIN,
    DEVICE,
    FEDERATED,
    FIRST_CLUSTER,
    HOLDERS,
    MACHINES,
    MESH,
    PARTNER,
    PARTNER_PORT,
    POST_QUANTUM,
    REMOVALS,
    SAMPLES,
    WITHDRAWN,
    Sample,
    address_of,
    has_all,
)
from tests.sim.mesh.verifiers import from_pem
from tests.testkit.builders import jwts
from tests.testkit.builders.company import Company
from tests.testkit.judges.invariants import verifies
from tests.testkit.judges.paths import verify_chain
from tests.testkit.keys import private_key
from tests.testkit.processes.cluster import (
    ACL_SETTINGS,
    CONFIGURATION,
    MANAGEMENT,
    SLOW_POLL,
    Cluster,
    Node,
    Reply,
    agent_command,
    dies_with_us,
    free_ports,
    wait_for,
)
from tests.testkit.processes.mixed_cluster import ROOTS, cli, read
from tests.testkit.processes.workload_agent import WorkloadAgent
from tests.testkit.programs import softhsm
from tests.testkit.rigs.nodes import split_chain

LEAF = "/v1/agent/connect/ca/leaf/api"
REVOCATION = "/v1/connect/ca/revocation"


def assert_signs_with_acls(node, sample):
    tokens = sample.facts["tokens"]
    (root,) = (each["RootCert"] for each in sample.facts["roots"]["Roots"] if each["Active"])
    leaf, *chain = split_chain(node.get(LEAF, token=tokens["api"]["SecretID"]).json()["CertPEM"])

    assert verify_chain(leaf, chain, (root,), datetime.now(UTC)) is None
    assert node.get(LEAF).status == node.get(LEAF, token=tokens["web"]["SecretID"]).status == 403


@pytest.mark.parametrize("sample", BUILTIN, ids=str)
def test_servers_that_stopped_at_different_entries_continue(sample, tmp_path):
    acl = tmp_path / "acl.hcl"  # the servers start without it
    acl.write_text('acl { enabled = true default_policy = "deny" }')
    with Cluster(tmp_path, secret=sample.secret) as cluster:
        for node in cluster:
            sample.copy_data(node.name, node.data_dir)
            assert main(["operator", "migrate", f"-config-file={node.config_file}", f"-config-file={acl}"], {}) == 0

        for node in cluster.start_ready():
            assert_signs_with_acls(node, sample)


def test_a_backup_of_the_first_release_brings_its_acls(tmp_path):
    with Cluster(tmp_path, ["n1"], settings={"cluster_secret": FIRST_CLUSTER.secret}) as cluster:
        (node,) = cluster.start_ready()

        assert main(["snapshot", "restore", f"-http-addr={node.url}", str(FIRST_CLUSTER.path / "backup.snap")], {}) == 0

        assert_signs_with_acls(node, FIRST_CLUSTER)


@pytest.mark.parametrize("sample", [each for each in SAMPLES if len(each.names) > 1], ids=str)
def test_a_backup_of_each_release_founds_a_cluster(sample, tmp_path):
    with Cluster(tmp_path, ["n1"], settings={"cluster_secret": sample.secret}) as cluster:
        (node,) = cluster.nodes
        node.extra = (f"-restore={sample.path / 'backup.snap'}",)
        cluster.start_ready()

        assert_signs_with_acls(node, sample)


def with_https(sample, directory, names, port):
    settings, addresses = {"tls": {"auto": True}}, [address_of(name) for name in names]
    cluster = Cluster(directory, names, secret=sample.secret, settings=settings, addresses=addresses, grows=True)
    for node in cluster:
        node.extra = [f"-https-port={port}"]
    return cluster


def copied_host(sample, directory, port):
    """Copy the ``state_dir`` with the name of ``directory``, and return the flags of its agent. Only the port changes."""
    state = shutil.copytree(sample.path / directory.name, directory / "state")
    joined = state / "joined.json"
    joined.write_text(re.sub(r':\d+"', f':{port}"', joined.read_text()))
    return f"-state-dir={state}", "-service=web", f"-out={directory}/web"


def await_leaf(directory, root):
    file = directory / "web/cert.pem"
    wait_for(f"a new leaf in {file}", lambda: (file.exists() and verifies(file.read_text(), {root})) or None)


def assert_removals_outlast_a_restore(node, sample):
    facts = sample.facts
    assert node.put("/v1/snapshot", (sample.path / "before.snap").read_bytes(), token=MANAGEMENT).status == 200

    roots, hosts = node.get("/v1/connect/ca/roots").json()["Roots"], node.get("/v1/acl/hosts", token=MANAGEMENT).json()
    assert [each["ID"] for each in roots] == [facts["roots"]["ActiveRootID"]]
    assert {each["ID"] for each in hosts} == {facts["hosts"]["host"], facts["hosts"]["handover"]}
    refused = node.put(CONFIGURATION, {"Provider": "consul", "Config": facts["stolen"]}, token=MANAGEMENT)
    assert (refused.status, "distrusted" in refused.text) == (400, True), refused.text


@pytest.mark.parametrize("sample", REMOVALS, ids=str)
def test_replaced_servers_continue_with_their_removals_hosts_and_csr(sample, tmp_path):
    (port,), (root,), company = free_ports(1), sample.facts["roots"]["Roots"], Company.root(datetime.now(UTC), "Next")
    host, handover = tmp_path / "host", tmp_path / "handover"
    assert {json.loads(sample.files(name)["node.json"])["format"] for name in sample.names} == {3, 4}
    with with_https(sample, tmp_path, sample.names, port) as cluster:
        for node in cluster:
            sample.copy_data(node.name, node.data_dir)
        for node in cluster.start_ready():
            assert_signs_with_acls(node, sample)
        cluster.wait_listed()
        assert_removals_outlast_a_restore(node, sample)

        with WorkloadAgent(handover, *copied_host(sample, handover, port)):
            await_leaf(handover, root["RootCert"])

        chain = company.sign(sample.facts["csr"]) + company.pem
        assert node.put("/v1/connect/ca/install-chain", chain, token=MANAGEMENT).json()["Effect"] == "rotate"
        with WorkloadAgent(host, *copied_host(sample, host, port)):
            await_leaf(host, company.pem)


@pytest.mark.parametrize("sample", REMOVALS, ids=str)
def test_a_removed_server_stays_removed(sample, tmp_path):
    with Cluster(tmp_path, secret=sample.secret) as cluster:
        node = cluster.node("n2")
        sample.copy_data(node.name, node.data_dir)
        cluster.start(node)

        node.exit_code()
        assert "was removed" in node.log.splitlines()[-1]


@pytest.mark.parametrize("sample", REMOVALS, ids=str)
def test_a_host_refuses_a_cluster_that_signs_with_a_withdrawn_root(sample, tmp_path):
    (port,), host, log = free_ports(1), tmp_path / "host", tmp_path / "agent.log"
    command = dies_with_us(agent_command("workload", *copied_host(sample, host, port)))
    with with_https(sample, tmp_path, sample.names, port) as cluster, log.open("w") as output:
        for node in cluster:
            node.extra.append(f"-restore={sample.path / 'before.snap'}")
        cluster.start_ready()
        with subprocess.Popen(command, stdout=output, stderr=output) as agent:  # it may never be ready
            try:
                wait_for("the refusal", lambda: "withdraw that root again" in log.read_text() or None)
            finally:
                agent.kill()

    assert not [file for file in host.glob("web/*.pem") if sample.facts["stolen"]["RootCert"] in file.read_text()]


@pytest.mark.parametrize("sample", FEDERATED, ids=str)
def test_a_server_and_its_host_continue_with_grants_partners_and_revocations(sample, tmp_path):
    (port,), host, facts = free_ports(1), tmp_path / "host", sample.facts
    (root,) = (each["RootCert"] for each in facts["roots"]["Roots"] if each["Active"])
    flags, files = copied_host(sample, host, port), shutil.copytree(sample.path / "files", host / "web", symlinks=True)
    with with_https(sample, tmp_path, sample.names, port) as cluster, socket.socket() as absent_partner:
        absent_partner.bind((address_of(PARTNER), PARTNER_PORT))
        (node,) = cluster
        sample.copy_data(node.name, node.data_dir)
        cluster.start_ready()
        assert_signs_with_acls(node, sample)

        with WorkloadAgent(host, *flags):
            await_leaf(host, root)
        (leaf,) = from_pem((files / "cert.pem").read_text())
        assert leaf.names == {"CN=web.mesh", "web.mesh", "web.example", "192.0.2.1"}
        trusted = [
            name for name, pem in facts["partners"].items() if pem in (files / f"federated/{name}.pem").read_text()
        ]
        assert trusted == ["eu.example", "file.example"]

        asked = {"Service": "web", "Audiences": ["db"]}
        signed = node.put("/v1/connect/ca/jwt", asked, token=facts["tokens"]["web"]["SecretID"]).json()
        key = jwt.PyJWKSet(facts["jwt_keys"])[signed["KeyID"]]
        assert jwt.decode(signed["Token"], key, audience="db")["iss"] == facts["issuer"]["URL"]

        assert node.put("/v1/snapshot", (sample.path / "before.snap").read_bytes(), token=MANAGEMENT).status == 200
        assert node.get("/v1/agent/connect/ca/leaf/db", token=facts["tokens"]["db"]["SecretID"]).status == 403
        assert facts["hosts"]["stolen"] not in {
            each["ID"] for each in node.get("/v1/acl/hosts", token=MANAGEMENT).json()
        }
        partners = node.get("/v1/connect/ca/partners", token=MANAGEMENT).json()["Partners"]
        assert [each["TrustDomain"] for each in partners] == trusted


@pytest.mark.parametrize("sample", DEVICE, ids=str)
def test_a_server_continues_with_its_keys_in_a_device(sample, tmp_path):
    softhsm.require()
    hsm, company = softhsm.SoftHSM(tmp_path / "hsm"), Company.root(datetime.now(UTC))
    shutil.rmtree(hsm.tokens)
    shutil.copytree(sample.path / "tokens", hsm.tokens)
    with Cluster(tmp_path, sample.names) as cluster:
        (node,) = cluster
        hsm.attach(cluster)
        sample.copy_data(node.name, node.data_dir)
        cluster.start_ready()
        assert_signs_with_acls(node, sample)

        chain = company.sign(sample.facts["csr"]) + company.pem
        assert node.put("/v1/connect/ca/install-chain", chain, token=MANAGEMENT).json()["Effect"] == "rotate"


def join_machine(node: Node, name: str) -> Reply:
    now = int(time.time())
    token = jwts.sign(jwts.claims_at(now, machine=name))
    joining = {"Proof": make_proof(private_key("ec-256-b"), now), "AuthMethod": "cloud", "BearerToken": token}
    return node.request("POST", "/v1/acl/join", joining)


@pytest.mark.parametrize("sample", MACHINES, ids=str)
def test_a_server_opens_its_sealed_secret_and_continues_with_machines_and_bars(sample: Sample, tmp_path: Path) -> None:
    (port,) = free_ports(1)
    (root,) = (listed["RootCert"] for listed in sample.facts["roots"]["Roots"] if listed["Active"])
    host = tmp_path / "silent"
    (tmp_path / "jwt").write_text(jwts.sign(jwts.claims_at(time.time(), machine=host.name)))
    secret_file = Path(shutil.copy(sample.path / "cluster_secret", tmp_path))
    secret_file.chmod(0o600)
    settings = {
        "tls": {"auto": True},
        "cluster_secret_file": str(secret_file),
        "cluster_secret_seal": sample.key_service(tmp_path / "service").commands,
    }
    with Cluster(tmp_path, sample.names, settings=settings) as cluster:
        (node,) = cluster
        node.extra = [f"-https-port={port}"]
        sample.copy_data(node.name, node.data_dir)
        cluster.start_ready()
        assert_signs_with_acls(node, sample)

        with WorkloadAgent(host, *copied_host(sample, host, port), f"-jwt-file={tmp_path}/jwt"):
            await_leaf(host, root)
        assert sample.facts["hosts"]["silent"] in node.get("/v1/acl/hosts", token=MANAGEMENT).text

        assert node.put("/v1/snapshot", (sample.path / "before.snap").read_bytes(), token=MANAGEMENT).status == 200
        assert [join_machine(node, name).status for name in ("stolen", "barred", "readmitted")] == [403, 403, 200]


@pytest.mark.parametrize("sample", WITHDRAWN, ids=str)
def test_a_host_that_has_missed_a_withdrawal_drops_the_root_after_the_upgrade(sample: Sample, tmp_path: Path) -> None:
    (port,) = free_ports(1)
    (root,) = sample.facts["roots"]["Roots"]
    host = tmp_path / "host"
    with with_https(sample, tmp_path, sample.names, port) as cluster:
        (node,) = cluster
        sample.copy_data(node.name, node.data_dir)
        cluster.start_ready()
        assert node.put("/v1/operator/upgrade/finish", token=MANAGEMENT).status == 200

        with WorkloadAgent(host, *copied_host(sample, host, port)):
            await_leaf(host, root["RootCert"])

    assert (host / "web/roots.pem").read_text() == root["RootCert"]


@pytest.mark.parametrize("sample", POST_QUANTUM, ids=str)
def test_a_server_continues_with_its_mldsa_root(sample: Sample, tmp_path: Path) -> None:
    with Cluster(tmp_path, sample.names) as cluster:
        (node,) = cluster
        sample.copy_data(node.name, node.data_dir)
        cluster.start_ready()

        assert_signs_with_acls(node, sample)
        assert key_of(node.get(LEAF, token=MANAGEMENT).json()["CertPEM"]) == ("mldsa", 44)


def summary_of(revocation: dict[str, Any]) -> dict[str, Any]:
    """Return the orders of a revocation, and the fate of each holder."""
    members = "Stolen", "RootIDs", "Step", "Finishes", "OnHold", "SettleSeconds", "Gone", "Unknown"
    return {member: revocation[member] for member in members} | {
        group: sorted((named["Holder"], named["Service"], named["LastFailure"]) for named in revocation[group]["Named"])
        for group in ("Blockers", "Skipped", "CutOff")
    }


@pytest.mark.parametrize("sample", HOLDERS, ids=str)
def test_a_revocation_waits_for_the_same_holders_while_their_leaves_are_valid(sample: Sample, tmp_path: Path) -> None:
    """Without the stored records, the reader of the cached leaves would be unknown, and would block the revocation."""
    with Cluster(tmp_path, sample.names) as cluster:
        (node,) = cluster
        node.prefix, node.environ = ["env"], sample.clock(tmp_path)
        sample.copy_data(node.name, node.data_dir)
        cluster.start_ready()
        wait_for("known presences", lambda: not read(node, REVOCATION)["Blockers"]["Unsure"] or None, poll=SLOW_POLL)

        assert summary_of(read(node, REVOCATION)) == summary_of(sample.facts["revocation"])

        assert node.put("/v1/connect/ca/dismiss?name=failing", token=MANAGEMENT).status == 200
        assert read(node, REVOCATION)["Blockers"]["Total"] == 0


@pytest.mark.parametrize("sample", HOLDERS, ids=str)
def test_the_leader_finishes_a_revocation_whose_holders_have_expired(sample: Sample, tmp_path: Path) -> None:
    with with_https(sample, tmp_path, sample.names, *free_ports(1)) as cluster:
        (node,) = cluster
        sample.copy_data(node.name, node.data_dir)
        cluster.start_ready()

        wait_for("the withdrawal", lambda: len(read(node, ROOTS)["Roots"]) == 1 or None, poll=SLOW_POLL)

        assert "Revoked: host stolen" in cli(node, "revoke -continue")
        assert_signs_with_acls(node, sample)
        assert "readmit" in cli(node, "invite stolen -ensure -service=web", code=1)
        cli(node, "invite readmitted -ensure -service=web")


@pytest.mark.parametrize("sample", MESH, ids=str)
def test_a_cluster_still_equals_its_mesh_file_and_its_exports(sample: Sample, tmp_path: Path) -> None:
    with Cluster(tmp_path, sample.names) as cluster:
        (node,) = cluster
        sample.copy_data(node.name, node.data_dir)
        cluster.start_ready()

        for arguments in ("written.hcl", "exported.hcl -prune", "exported.json -prune"):
            assert "No changes" in cli(node, f"apply {sample.path}/{arguments} -dry-run")


@pytest.mark.parametrize("file", ["written.hcl", "exported.hcl", "exported.json"])
@pytest.mark.parametrize("sample", MESH, ids=str)
def test_a_mesh_file_declares_the_same_in_a_new_cluster(sample: Sample, tmp_path: Path, file: str) -> None:
    wanted = sample.json("exported.json")
    if file == "written.hcl":  # it leaves the other settings and policies alone
        wanted["ca"] = {key: wanted["ca"][key] for key in ("leaf_cert_ttl", "csr_max_per_second")}
        wanted["policy"] = {"monitoring": wanted["policy"]["monitoring"]}
    with Cluster(tmp_path, ["n1"], settings={"acl": ACL_SETTINGS}) as cluster:
        (node,) = cluster.start_ready()
        wait_for("the token", lambda: node.get("/v1/acl/tokens", token=MANAGEMENT).status == 200 or None)

        cli(node, f"apply {sample.path / file}")

        exported = json.loads(cli(node, "export -format=json"))
        assert has_all(exported, wanted), exported
