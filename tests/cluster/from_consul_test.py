"""``agent -restore`` with snapshots that a real Consul saves during the test."""

from datetime import UTC, datetime

import pytest

from tests.testkit.builders.company import Company
from tests.testkit.judges.invariants import verifies
from tests.testkit.judges.leaks import leaks
from tests.testkit.processes.cluster import CONFIGURATION, MANAGEMENT, ROOT, run_cli
from tests.testkit.processes.snapshots import INITIAL, successor
from tests.testkit.programs.consul import consul_server, find_program
from tests.testkit.programs.consul_tokens import (
    KEPT,
    LEFT_OUT,
    NOT_DB,
    allowed,
    create_tokens,
    secret_of,
    stored_verdicts,
    verdicts,
)
from tests.testkit.programs.openbao import unique
from tests.testkit.programs.vault import sign_into

PROGRAM = find_program()
CA, LEAF = "/v1/connect/ca", "/v1/agent/connect/ca/leaf"
TTLS = {"LeafCertTTL": "100h", "IntermediateCertTTL": "8760h"}
KEY = (ROOT / "tests/testkit/keys/ec-256.pem").read_text()

pytestmark = pytest.mark.skipif(PROGRAM is None, reason="needs Consul 1.8; run scripts/consul")


def put(node, path, body=None):
    reply = node.put(path, body, token=MANAGEMENT)
    assert reply.status == 200, reply.text
    return reply.json() if reply.body else None


def bundle(node):
    roots = node.get(f"{CA}/roots").json()
    return (
        roots["TrustDomain"],
        roots["ActiveRootID"],
        {each["ID"]: each["RootCert"].strip() for each in roots["Roots"]},
    )


def assert_each_root_accepts_both(consul, node):
    assert bundle(node) == bundle(consul)
    theirs, ours = (each.get(f"{LEAF}/web", token=MANAGEMENT).json() for each in (consul, node))
    assert ours["ServiceURI"] == theirs["ServiceURI"]
    assert [verifies(ours["CertPEM"], {pem}) for pem in bundle(consul)[2].values()] == [True, True]


def test_three_servers_continue_a_rotation_of_consul(tmp_path):
    with consul_server(tmp_path) as consul:
        former = bundle(consul)[1]
        # Consul 1.8 rotates only for a key that it is given.
        put(consul, CONFIGURATION, {"Provider": "consul", "Config": {**TTLS, "PrivateKey": KEY, "Unknown": 1}})
        with successor(tmp_path, consul, names=("n1", "n2", "n3")).start_ready() as cluster:
            node = cluster.leader()
            assert_each_root_accepts_both(consul, node)
            _, active, roots = bundle(node)

            assert node.get("/v1/acl/tokens", token=INITIAL).status == 200
            patched = node.request("PATCH", CONFIGURATION, {"Config": {"LeafCertTTL": "1h"}}, token=MANAGEMENT)
            assert (patched.status, bundle(node)[1]) == (200, active)
            assert "did not come along from Consul" in node.put(f"{CA}/undo", token=MANAGEMENT).text
            assert "unknown who else needs these roots" in str(put(node, f"{CA}/withdraw?plan&root={former}"))

            backup = node.get("/v1/snapshot", token=MANAGEMENT).body
            assert "your own root" in str(put(node, f"{CA}/rotate"))
            leaf = node.get(f"{LEAF}/db", token=MANAGEMENT).json()["CertPEM"]
            assert [verifies(leaf, {pem}) for pem in roots.values()] == [True, True]
            put(node, "/v1/snapshot", backup)
            assert bundle(node) == bundle(consul)
            put(node, f"{CA}/distrust?root={active}")
            put(node, f"{CA}/withdraw?root={active}")
            assert not roots.keys() & bundle(node)[2].keys()
            assert not leaks(cluster.logs(), MANAGEMENT, KEY)


def test_vault_keeps_its_root_and_another_root_is_refused(tmp_path, openbao):
    vault = {"Address": openbao.address, "Token": openbao.token, "RootPKIPath": unique("root")}
    with consul_server(tmp_path) as consul:
        config = {**vault, "IntermediatePKIPath": unique("consul")}
        put(consul, CONFIGURATION, {"Provider": "vault", "Config": {**config, **TTLS}})
        with successor(tmp_path / "consul", consul).start_ready() as cluster:
            assert_each_root_accepts_both(consul, cluster.nodes[0])

        own = {**vault, "IntermediatePKIPath": unique("own")}
        wrong = {**own, "RootPKIPath": unique("empty")}
        with successor(tmp_path, consul, connect={"ca_provider": "vault", "ca_config": wrong}) as cluster:
            cluster.start()
            node = cluster.wait_for_log("does not have Consul's root")
            assert f"{wrong['RootPKIPath']}/" not in openbao.mounts()

            put(node, CONFIGURATION, {"Provider": "vault", "Config": own})
            cluster.wait_ready()
            assert_each_root_accepts_both(consul, node)
            assert openbao.token not in cluster.logs()


def test_an_intermediate_in_vault_stays_in_the_bundle_for_the_leaves_of_consul(tmp_path, openbao):
    company, path = Company.root(datetime.now(UTC)), unique("company")
    openbao.mount(path)
    signed = sign_into(openbao, path, company, company.pem, days=3000, pathlen=1)
    vault = {
        "address": openbao.address,
        "token": openbao.token,
        "root_pki_path": path,
        "intermediate_pki_path": unique("consul"),
    }
    own = {"ca_provider": "vault", "ca_config": {**vault, "intermediate_pki_path": unique("own")}}
    with (
        consul_server(tmp_path, ca_provider="vault", ca_config=vault) as consul,
        successor(tmp_path, consul, connect=own).start_ready() as cluster,
    ):
        (node,) = cluster
        theirs, ours = (each.get(f"{LEAF}/web", token=MANAGEMENT).json() for each in (consul, node))
        roots = {f"{pem}\n" for pem in bundle(node)[2].values()}

        assert (ours["ServiceURI"], roots) == (theirs["ServiceURI"], {company.pem, signed})
        assert verifies(theirs["CertPEM"], roots)
        assert not verifies(theirs["CertPEM"], {company.pem})
        assert all(verifies(ours["CertPEM"], {each}) for each in roots)
        assert run_cli("connect", "ca", "doctor", f"-http-addr={node.url}", f"-token={MANAGEMENT}").returncode == 0
        assert node.get(f"{CA}/status", token=MANAGEMENT).json()["Rotation"]["CrossSigned"]
        forecast = node.get(f"{CA}/forecast", token=MANAGEMENT).json()["Events"]
        (removal,) = (each["ActAt"] for each in forecast if each["Subject"].startswith("Former root"))
        assert (datetime.fromisoformat(removal) - datetime.now(UTC)).days in {89, 90}


@pytest.mark.parametrize("default_policy", ["deny", "allow"])
def test_a_token_has_the_permissions_that_it_had_in_consul_or_none(tmp_path, default_policy):
    with consul_server(tmp_path, default_policy) as consul:
        create_tokens(consul)
        legacy = put(consul, "/v1/acl/create", {"Type": "client", "Rules": NOT_DB})["ID"]

        with successor(tmp_path, consul, default_policy).start_ready() as cluster:
            (node,) = cluster.nodes
            assert verdicts(consul) == stored_verdicts(default_policy), "record them again; see consul_tokens.py"
            assert verdicts(node) == stored_verdicts(default_policy)
            for name in KEPT:
                ours, theirs = (each.get("/v1/acl/token/self", token=secret_of(name)).json() for each in (node, consul))
                assert ours["AccessorID"] == theirs["AccessorID"]
            assert {allowed(node, each) for each in ("", legacy, *map(secret_of, LEFT_OUT))} == {""}
            assert ("admits clients without a token" in node.log) == (default_policy == "allow")
