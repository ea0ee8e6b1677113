"""``caserver signer`` between three real servers and the real API server of Kubernetes, with only its own permissions."""

import json
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from datetime import datetime

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from caserver.client import Identity
from caserver.pki.certificates import read_all, uri_sans
from caserver.pki.keys import pkcs8_pem
from tests.testkit.processes.cluster import ACL_SETTINGS, MANAGEMENT, Cluster, run_cli, wait_for
from tests.testkit.processes.workload_agent import WorkloadAgent
from tests.testkit.programs.kubernetes import BUNDLE, APIServer, SignerProcess, api_server, missing_programs, pod_path

pytestmark = [pytest.mark.story, pytest.mark.skipif(bool(missing_programs()), reason=f"needs {missing_programs()}")]

RULES = {
    "service": {"web": {"accounts": ["shop/web"]}, "late": {"accounts": ["shop/late"]}},
    "namespace": {"team": {"prefix": "team-"}},
}


@dataclass
class Site:
    cluster: Cluster
    kubernetes: APIServer
    signer: SignerProcess

    def cli(self, *words):
        done = run_cli(*words, environ={"CONSUL_HTTP_ADDR": self.cluster.leader().url, "CONSUL_HTTP_TOKEN": MANAGEMENT})
        assert done.returncode == 0, done.stderr
        return done.stdout

    def answer(self, asked):
        return wait_for("the answer", lambda: self.kubernetes.status(asked))

    def roots(self):
        return self.kubernetes.call("GET", BUNDLE)["spec"]["trustBundle"]

    def behind(self):
        found = self.cluster.leader().get("/v1/connect/ca/leaves?root=former", token=MANAGEMENT).json()
        return [each["Holder"] for service in found["Leaves"] for each in service["Behind"]]

    def volumes(self, asked, directory):
        """Write the files that the kubelet would."""
        for name in ("leaf", "roots"):
            (directory / name).mkdir(parents=True, exist_ok=True)
        (directory / "leaf/combined.pem").write_text(
            pkcs8_pem(asked.key).reveal() + self.answer(asked)["certificateChain"]
        )
        (directory / "roots/roots.pem").write_text(self.roots())
        return directory


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    directory = tmp_path_factory.mktemp("signer")
    with ExitStack() as stack:
        kubernetes = stack.enter_context(api_server(directory / "kubernetes"))
        cluster = stack.enter_context(Cluster(directory / "servers", settings={"acl": ACL_SETTINGS})).start_ready()
        rules = 'service "web" { policy = "write" } service_prefix "team-" { policy = "write" }'
        leader = cluster.leader()
        leader.put("/v1/acl/policy", {"Name": "signer", "Rules": rules}, token=MANAGEMENT)
        token = leader.put("/v1/acl/token", {"Policies": [{"Name": "signer"}]}, token=MANAGEMENT).json()["SecretID"]
        (directory / "token").write_text(token)
        settings = {"servers": [each.url for each in cluster], "token_file": directory / "token", **RULES}
        signer = stack.enter_context(SignerProcess(directory / "signer", kubernetes, settings))
        signer.wait_ready()
        yield Site(cluster, kubernetes, signer)


def service_of(status):
    return uri_sans(read_all(status["certificateChain"])[0])[0].rpartition("/")[2]


def seconds(status, start, end):
    return (datetime.fromisoformat(status[end]) - datetime.fromisoformat(status[start])).total_seconds()


def handshake(server, client):
    """Return whether both sides accept each other."""

    def shake(context, end, *, is_server):
        with end, context.wrap_socket(end, server_side=is_server) as connection:
            connection.sendall(b"x")
            return connection.recv(1) == b"x"

    with ThreadPoolExecutor() as pool:
        one, other = socket.socketpair()
        sides = pool.submit(shake, server, one, is_server=True), pool.submit(shake, client, other, is_server=False)
    return all(not each.exception() and each.result() for each in sides)


def plain_context(directory):
    """Return a client that knows nothing of caserver."""
    context = ssl.create_default_context(cafile=directory / "roots.pem")
    context.check_hostname = False
    context.load_cert_chain(directory / "combined.pem")
    return context


@pytest.mark.parametrize(
    ("key_type", "longest", "refresh"),
    [("ECDSAP256", None, 3600), ("ECDSAP384", 3600, 1800), ("ECDSAP521", 3601, 1800), ("RSA3072", 7862400, 3600)],
)
def test_the_api_server_accepts_the_leaf_for_each_key_and_lifetime(site, key_type, longest, refresh):
    curves = {"ECDSAP256": ec.SECP256R1(), "ECDSAP384": ec.SECP384R1(), "ECDSAP521": ec.SECP521R1()}
    key = ec.generate_private_key(curves[key_type]) if key_type in curves else rsa.generate_private_key(65537, 3072)
    pod = site.kubernetes.pod("shop", "web", keyType=key_type, maxExpirationSeconds=longest)

    status = site.answer(site.kubernetes.ask(pod, key))

    assert (status["conditions"][0]["type"], service_of(status)) == ("Issued", "web")
    assert seconds(status, "notBefore", "beginRefreshAt") == refresh
    assert min(longest or 86400, 72 * 3600) - seconds(status, "notBefore", "notAfter") in range(301)
    site.kubernetes.delete(pod)


def test_only_a_key_that_can_never_work_is_denied(site):
    kubernetes = site.kubernetes
    stranger, late = (kubernetes.ask(kubernetes.pod(*each)) for each in (("other", "web"), ("shop", "late")))
    edwards = kubernetes.ask(kubernetes.pod("shop", "web", keyType="ED25519"), ed25519.Ed25519PrivateKey.generate())

    (condition,) = site.answer(edwards)["conditions"]
    (no_rule,) = wait_for("an event", lambda: kubernetes.events(stranger.pod) or None)
    (no_permission,) = wait_for("an event", lambda: kubernetes.events(late.pod) or None)

    assert (condition["type"], condition["reason"]) == ("Denied", "UnsupportedKeyType")
    assert "no rule gives other/web a service" in no_rule
    assert "lacks permission 'service:write'" in no_permission
    assert kubernetes.status(late) is None
    rules = 'service_prefix "" { policy = "write" }'
    site.cli("acl", "policy", "update", "-name=signer", f"-rules={rules}")
    assert service_of(site.answer(late)) == "late"
    assert kubernetes.status(stranger) is None
    for each in (stranger, late, edwards):
        kubernetes.call("DELETE", each.path)
        kubernetes.delete(each.pod)


def test_pods_and_a_host_are_one_mesh_through_a_rotation_and_a_withdrawal(site, tmp_path):
    kubernetes = site.kubernetes
    old, ended = kubernetes.pod("shop", "web", deployment="web"), kubernetes.pod("team", "web")
    first, namesake = site.volumes(kubernetes.ask(old), tmp_path / "first"), kubernetes.ask(ended)
    token = json.loads(site.cli("acl", "token", "create", "-service-identity=db", "-format=json"))["SecretID"]
    flags = "-service=db", f"-out={tmp_path}/db", f"-http-addr={site.cluster.leader().url}"
    with WorkloadAgent(tmp_path, *flags, environ={"CONSUL_HTTP_TOKEN": token}) as agent, ExitStack() as stack:

        def context(service, directory, peer):
            return stack.enter_context(Identity(service, directory=directory)).context(peers=peer)

        host, wrong = context("db", tmp_path / "db", "web"), site.volumes(namesake, tmp_path / "namesake")
        assert handshake(host, context("web", first, "db"))
        assert not handshake(host, context("team-web", wrong, "db"))

        root = site.cluster.leader().get("/v1/connect/ca/roots").json()["ActiveRootID"]
        restart = "kubectl -n shop rollout restart deployment/web"
        assert restart in site.cli("connect", "ca", "rotate")
        wait_for("the new root", lambda: len(read_all(site.roots())) == 2 or None)
        new = kubernetes.pod("shop", "web", deployment="web")
        second = site.volumes(kubernetes.ask(new), tmp_path / "second")
        assert handshake(context("web", first, "web"), context("web", second, "web"))
        assert restart in site.cli("connect", "ca", "withdraw", "-dry-run", root)
        assert f"pod shop/{old['metadata']['name']} of deployment/web" in site.behind()

        site.signer.kill()  # the next one has never seen these pods
        kubernetes.delete(old)
        kubernetes.call("PATCH", f"{pod_path(ended)}/status", {"status": {"phase": "Succeeded"}})
        site.signer.start()
        assert agent.stop() == 0  # a new process does not wait for the reissue window
        agent.start()
        wait_for("no holder to be behind", lambda: site.behind() == [] or None)
        assert site.cluster.leader().put(f"/v1/connect/ca/withdraw?root={root}", token=MANAGEMENT).status == 200
        wait_for("the withdrawal", lambda: len(read_all(site.roots())) == 1 or None)
        (second / "roots/roots.pem").write_text(site.roots())
        pod = context("web", second, ["db", "web"])
        assert handshake(pod, plain_context(tmp_path / "db"))
        assert not handshake(pod, context("web", first, "web"))
    kubernetes.delete(new)


def test_two_signers_answer_a_burst_while_the_leader_and_one_of_them_die(site, tmp_path):
    kubernetes = site.kubernetes
    pods = [kubernetes.pod("team", f"app-{number % 3}") for number in range(60)]
    settings = {name: each for name, each in site.signer.settings.items() if name != "metrics_addr"}
    with SignerProcess(tmp_path, kubernetes, settings) as second:
        second.wait_ready()
        asked = [kubernetes.ask(each) for each in pods[:30]]
        site.answer(asked[0])
        site.cluster.kill(leader := site.cluster.leader())
        asked += [kubernetes.ask(each) for each in pods[30:]]
    assert [service_of(site.answer(each)) for each in asked] == [f"team-app-{number % 3}" for number in range(60)]
    site.cluster.start(leader)
    site.cluster.wait_ready()


def test_a_signer_with_a_login_notices_a_new_binding_rule(site, tmp_path):
    kubernetes, leader = site.kubernetes, site.cluster.leader()
    account = "/api/v1/namespaces/caserver/serviceaccounts/caserver-signer"
    jwt = kubernetes.call("POST", f"{account}/token", {"spec": {"audiences": ["caserver"]}})["status"]["token"]
    (tmp_path / "jwt").write_text(jwt)
    config = {"JWKS": kubernetes.call("GET", "/openid/v1/jwks"), "BoundAudiences": ["caserver"]}
    config["BoundIssuer"] = "https://kubernetes.default.svc"
    assert (
        leader.put("/v1/acl/auth-method", {"Name": "k", "Type": "jwt", "Config": config}, token=MANAGEMENT).status
        == 200
    )
    site.cli("acl", "binding-rule", "create", "-method=k", "-bind-name=web")
    login = {"auth_method": "k", "bearer_token_file": tmp_path / "jwt"}
    settings = {"servers": [leader.url], "login": login, "service": {"pay": {"accounts": ["shop/pay"]}}}
    with SignerProcess(tmp_path, kubernetes, settings) as signer:
        asked = kubernetes.ask(kubernetes.pod("shop", "pay"))
        wait_for("the refusal", lambda: "lacks permission" in signer.log or None)

        site.cli("acl", "binding-rule", "create", "-method=k", "-bind-name=pay")

        assert service_of(site.answer(asked)) == "pay"


def test_readiness_follows_the_watch(site):
    site.signer.wait_ready()
    site.kubernetes.kill()
    wait_for("the signer to notice", lambda: site.signer.page("/ready") is None or None)
    wait_for("its metric", lambda: 'caserver_signer_problem{part="watch"} 1' in site.signer.page("/metrics") or None)

    site.kubernetes.start()

    site.signer.wait_ready()
    assert service_of(site.answer(site.kubernetes.ask(site.kubernetes.pod("shop", "web")))) == "web"


def test_the_signer_stays_with_its_ca_and_repairs_its_bundle(site, tmp_path):
    roots = site.roots()
    site.signer.process.terminate()
    assert site.signer.process.wait() == 0
    with Cluster(tmp_path / "empty", ["n1"]) as empty:
        foreign = empty.start_ready().leader()
        settings = {**RULES, "servers": [foreign.url]}
        with SignerProcess(tmp_path, site.kubernetes, settings) as misled:
            wait_for("its refusal", lambda: "restore a backup there" in misled.log or None)
            assert (site.roots(), misled.page("/ready")) == (roots, None)
        added = foreign.get("/v1/connect/ca/roots?pem=true").text
    site.kubernetes.call("PATCH", BUNDLE, {"spec": {"trustBundle": roots + added}})

    site.signer.start()

    wait_for("the repair", lambda: site.roots() == roots or None)
