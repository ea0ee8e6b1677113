"""Real clusters that choose the same trust domain stay different CAs."""

from contextlib import ExitStack

from cryptography import x509

from caserver.client import Identity
from tests.testkit.builders.company import Company
from tests.testkit.judges.invariants import verifies
from tests.testkit.processes.cluster import Cluster, keygen, wait_for
from tests.testkit.processes.mixed_cluster import (
    CURRENT,
    ROOTS,
    cli,
    read,
    replace_root,
    second,
    write,
)
from tests.testkit.processes.workload_agent import WorkloadAgent
from tests.testkit.programs.openbao import unique
from tests.testkit.programs.vault import now

__all__ = ["second"]

NAME, CA = "example.org", "/v1/connect/ca"
CONNECT = {"ca_config": {"trust_domain": NAME, "csr_max_per_second": 0}}
REFUSAL = f"another CA for the trust domain {NAME}"


def agent(directory, cluster, program, *flags):
    directory.mkdir()
    servers = ", ".join(f'"{node.url}"' for node in cluster)
    (directory / "agent.hcl").write_text(f'servers = [{servers}]\nworkload "web" {{ directory = "{directory}/files" }}')
    return WorkloadAgent(directory, f"-config-file={directory}/agent.hcl", *flags, environ=program)


def cluster_id(node):
    return read(node, ROOTS)["Roots"][0]["ExternalTrustDomain"]


def install(node, company, permitted=NAME):
    limits = x509.NameConstraints([x509.UniformResourceIdentifier(permitted)], None)
    signed = company.sign(write(node, f"{CA}/csr").json()["CSR"], extensions=[(limits, True)])
    return node.put(f"{CA}/install-chain", (signed + company.pem).encode())


def test_agents_of_both_releases_follow_their_ca_but_not_its_namesake(tmp_path, second):
    secret, files = keygen(), [tmp_path / name / "files" for name in ("old", "new")]
    with (
        Cluster(tmp_path / "ours", connect=CONNECT, secret=secret) as ours,
        Cluster(tmp_path / "theirs", ["n1"], connect=CONNECT, secret=secret, grows=True) as theirs,
        agent(tmp_path / "old", ours.start_ready(), second) as old,
        agent(tmp_path / "new", ours, CURRENT, f"-trust-domain={NAME}") as new,
    ):
        (other,) = theirs.start_ready()
        ours.kill(ours.leader())
        node = ours.leader()
        backup, ids = node.get("/v1/snapshot").body, (cluster_id(node), cluster_id(other))
        held = [(each / "roots.pem").read_text() for each in files]
        (tmp_path / "snap").write_bytes(other.get("/v1/snapshot").body)
        assert ids[1] in cli(node, f"snapshot inspect {tmp_path}/snap")
        assert "another CA with the same" in cli(other, f"connect ca doctor -cert={files[0]}/cert.pem", code=1)

        said = cli(node, f"snapshot restore {tmp_path}/snap")

        assert f"same trust domain {NAME}: the cluster ID changes from {ids[0]} to {ids[1]}" in said
        wait_for("both refusals", lambda: (REFUSAL in old.log and REFUSAL in new.log) or None)
        assert [(each / "roots.pem").read_text() for each in files] == held
        write(node, "/v1/snapshot", backup)
        replace_root(node, files)


def test_a_common_company_root_does_not_make_two_cas_one(tmp_path, caplog):
    company, state = Company.root(now()), tmp_path / "state"
    with (
        Cluster(tmp_path / "a", ["n1"], connect=CONNECT) as ours,
        Cluster(tmp_path / "b", ["n1"], connect=CONNECT) as theirs,
    ):
        (node,), (other,) = ours.start_ready(), theirs.start_ready()
        assert "Name Constraints" in install(node, company, ".consul").text
        for each in (node, other):
            assert f"no other cluster below this root may have the trust domain {NAME}" in install(each, company).text
        assert verifies(read(node, "/v1/agent/connect/ca/leaf/web")["CertPEM"], {company.pem})
        with Identity("web", servers=[node.url], trust_domain=NAME, state_file=state):
            wait_for("the state file", lambda: state.exists() or None)

        with Identity("web", servers=[other.url], trust_domain=NAME, state_file=state, timeout=0.1):
            wait_for("the refusal", lambda: REFUSAL in caplog.text or None)


def test_namesakes_share_no_root_and_no_key_in_vault(tmp_path, vault_server):
    config = {"address": vault_server.address, "token": vault_server.token, "trust_domain": NAME}
    config |= {"root_pki_path": unique("root"), "intermediate_pki_path": (path := unique("inter"))}
    with ExitStack() as running:
        ours, theirs = (
            running.enter_context(
                Cluster(tmp_path / name, ["n1"], connect={"ca_provider": "vault", "ca_config": config})
            )
            for name in "ab"
        )
        (node,), (other,) = ours.start_ready(), theirs
        theirs.start(other)
        theirs.wait_for_log("another cluster has generated the root", other)
        assert other.configure("vault", **{**config, "root_pki_path": unique("root")}).status == 200

        keys = {each["key_name"] for each in vault_server.ask("LIST", f"{path}/keys")["key_info"].values()}
        assert keys == {f"caserver-{cluster_id(each)}-1" for each in (node, other)}
        for each in (node, other):
            assert read(each, "/v1/agent/connect/ca/leaf/web")["ServiceURI"].startswith(f"spiffe://{NAME}/")
