"""The examples that read SPIFFE IDs refuse the service of a partner that has the name of an admitted one."""

import shutil
import socket
import ssl
from contextlib import ExitStack
from functools import partial

import pytest

from tests.testkit.processes.cluster import LOOPBACK, Cluster, wait_for
from tests.testkit.programs.examples import ENVOY, ENVOY_PEER, Machine, application, run_envoy, run_go
from tests.testkit.traffic.callers import ANSWERS_WITHIN, context_of, converse, wait_until_accepted

pytestmark = [
    pytest.mark.story,
    pytest.mark.skipif(not (ENVOY.exists() and shutil.which("go")), reason="needs Envoy and Go"),
]

AGENT = 'servers = ["ca1:8500"]\nsocket = "/run/caserver/workload.sock"\nworkload "orders" { user = "root" }\n'
FILES = 'workload "{0}" {{ directory = "/run/caserver/{0}" }}\n'


def host(stack, server, texts, *services):
    machine = stack.enter_context(Machine([f"{server.address}:{server.http_port}"], texts))
    (file := machine.directory / "agent.hcl").write_text(machine.adapt(AGENT + "".join(map(FILES.format, services))))
    stack.enter_context(machine.agent(file))
    return machine


def client(machine, service):
    """Return a context that accepts every server, so that only the server can refuse."""
    context = context_of(machine.files(service))
    context.verify_mode = ssl.CERT_NONE
    return context


@pytest.fixture(scope="module")
def clusters(tmp_path_factory):
    def cluster(name):
        connect = {"ca_config": {"trust_domain": f"{name}.example"}}
        return Cluster(tmp_path_factory.mktemp(name), ["n1"], dev=True, connect=connect)

    with cluster("us") as us, cluster("eu") as eu, ExitStack() as stack:
        (ours,), (theirs,) = us.start_ready(), eu.start_ready()
        partner = {"TrustDomain": "eu.example", "Profile": "file", "Services": ["orders", "payments"]}
        bundle = theirs.get("/.well-known/spiffe-bundle").text
        assert ours.put("/v1/connect/ca/partners", {**partner, "Bundle": bundle}).status == 200
        yield ours, host(stack, theirs, {}, "shop", "billing", "web")


def test_envoy_with_all_roots_admits_only_the_listed_ids(clusters):
    (ours, eu), billing = clusters, (ENVOY_PEER % "billing").replace("TRUST_DOMAIN", "eu.example")
    with ExitStack() as stack:
        texts = {
            "ROOTCA": "ALL",
            ENVOY_PEER % "shop": f"{ENVOY_PEER % 'shop'}\n{' ' * 16}- {billing}",
            "8080": str(stack.enter_context(application())),
            "web.internal": LOOPBACK,
        }
        us = host(stack, ours, texts, "shop", "web")
        run_envoy(us)
        for admitted in (client(us, "shop"), client(eu, "billing")):
            wait_until_accepted(partial(converse, us.port(8446), tls=admitted))

        with pytest.raises(OSError):
            converse(us.port(8446), tls=client(eu, "shop"))
        assert [is_called(us, each.files("web")) for each in (us, eu)] == [True, False]


def is_called(us, files):
    """Return whether Envoy completes a handshake with a server that has these files."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files / "cert.pem", files / "key.pem")
    with (
        socket.create_server((LOOPBACK, us.port(8443))) as listener,
        socket.create_connection((LOOPBACK, us.port(9000))),
    ):
        listener.settimeout(ANSWERS_WITHIN)
        with listener.accept()[0] as connection:
            connection.settimeout(ANSWERS_WITHIN)
            try:
                context.wrap_socket(connection, server_side=True).close()
            except ssl.SSLError:
                return False
    return True


def test_go_refuses_a_namesake_even_if_it_trusts_that_root(clusters):
    ours, eu = clusters
    with ExitStack() as stack:
        both = "roots.AppendCertsFromPEM(pem)"
        theirs = f'pem, _ = os.ReadFile("{eu.files("shop")}/roots.pem")'
        us = host(stack, ours, {both: f"{both}\n{theirs}\n{both}"}, "shop", "payments")
        run_go(us)
        wait_until_accepted(partial(converse, us.port(8445), tls=client(us, "shop")))

        with pytest.raises(OSError):
            converse(us.port(8445), tls=client(eu, "shop"))
        assert "the client is not spiffe://us.example/" in wait_for_refusal(us)


def wait_for_refusal(machine):
    return wait_for("the reason", lambda: machine.log("payments") if "not spiffe" in machine.log("payments") else None)
