"""The verdict of a trial is what a real program does later with a valid ML-DSA chain."""

import json
import os
import select
import shutil
import socket
import sys
from contextlib import ExitStack, suppress
from functools import partial
from urllib.parse import urlsplit

import pytest

from caserver.common.environment import SystemEntropy
from caserver.pki.csr import make_csr
from caserver.pki.keys import pkcs8_pem
from caserver.pki.post_quantum.trial import DOUBTS, PATH
from tests.testkit.doubles.scripted_tcp import serving
from tests.testkit.processes.cluster import CONFIGURATION, LOOPBACK, Cluster, free_ports, give_back, wait_for
from tests.testkit.programs import new_openssl
from tests.testkit.programs.examples import (
    ANY_SERVICE,
    ENVOY,
    Machine,
    application,
    run_go,
    run_haproxy,
    run_java,
    run_nginx,
)
from tests.testkit.traffic.asker import ask

NEEDS = ("go", "haproxy", "java", "nginx", ENVOY)
pytestmark = [
    pytest.mark.slow,
    new_openssl.needs_new_openssl,
    pytest.mark.skipif(
        os.geteuid() != 0 or not all(map(shutil.which, NEEDS)), reason="needs Go, HAProxy, Java, nginx, Envoy and root"
    ),
]

PYTHON = """
import socket, ssl, sys, threading
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(f"{sys.argv[1]}/combined.pem")
context.load_verify_locations(f"{sys.argv[1]}/roots.pem")
context.verify_mode = ssl.CERT_REQUIRED
def serve(plain):
    with context.wrap_socket(plain, server_side=True) as connection:
        connection.recv(999) and connection.sendall(b"HTTP/1.1 204 No Content\\r\\n\\r\\n")
listener = socket.create_server(("127.0.0.1", int(sys.argv[2])))
while True:
    threading.Thread(target=serve, args=(listener.accept()[0],)).start()
"""
API = "type.googleapis.com/envoy.extensions."
OFFER = {"signature_algorithms": ["ecdsa_secp256r1_sha256", "mldsa65"]}
# Whether a program admits an EC leaf below an ML-DSA root, and an ML-DSA leaf. A newer distribution changes the others.
KNOWN = {
    "new nginx": (True, True),
    "new nginx with TLS 1.2": (True, False),
    "new Python": (True, True),
    "Envoy": (True, False),
    "Envoy with mldsa65": (True, True),
    "Envoy with a matcher": (True, False),
    "Envoy with a matcher and mldsa65": (True, True),
    "Envoy with TLS 1.2": (True, False),
}
BUSY = {"busy nginx": "nginx", "busy new nginx with TLS 1.2": "new nginx with TLS 1.2"}
LATE = 0.1  # seconds after which a busy program reads; a client has signed by then
PROGRAMS = [*KNOWN, *BUSY, "nginx", "nginx with TLS 1.3", "HAProxy", "Go", "Java", "Python"]


def signed(server, service, key_type="ec", bits=256):
    key, domain = SystemEntropy().private_key(key_type, bits), server.get("/v1/connect/ca/roots").json()["TrustDomain"]
    csr = make_csr(key, f"spiffe://{domain}/ns/default/dc/dc1/svc/{service}")
    leaf = server.put("/v1/connect/ca/sign", {"CSR": csr}).json()
    return {"Chain": leaf["CertPEM"], "Key": pkcs8_pem(key).reveal()}


def envoy_listener(files, port, backend, parameters, checks):
    own = {"certificate_chain": {"filename": f"{files}/cert.pem"}, "private_key": {"filename": f"{files}/key.pem"}}
    roots = {"trusted_ca": {"filename": f"{files}/roots.pem"}, **checks}
    tls = {
        "@type": f"{API}transport_sockets.tls.v3.DownstreamTlsContext",
        "require_client_certificate": True,
        "common_tls_context": {"tls_certificates": [own], "validation_context": roots, "tls_params": parameters},
    }
    proxy = {"@type": f"{API}filters.network.tcp_proxy.v3.TcpProxy", "stat_prefix": "in", "cluster": backend}
    chain = {
        "filters": [{"name": "tcp", "typed_config": proxy}],
        "transport_socket": {"name": "tls", "typed_config": tls},
    }
    return {"address": address(port), "filter_chains": [chain]}


def address(port):
    return {"socket_address": {"address": LOOPBACK, "port_value": port}}


def run_envoys(machine, ports, backend):
    only_shop = {"match_typed_subject_alt_names": [{"san_type": "URI", "matcher": {"suffix": "/svc/shop"}}]}
    settings = {
        "Envoy": ({}, {}),
        "Envoy with mldsa65": (OFFER, {}),
        "Envoy with a matcher": ({}, only_shop),
        "Envoy with a matcher and mldsa65": (OFFER, only_shop),
        "Envoy with TLS 1.2": ({**OFFER, "tls_maximum_protocol_version": "TLSv1_2"}, {}),
    }
    listeners = [envoy_listener(machine.files("web"), ports[name], "app", *each) for name, each in settings.items()]
    endpoints = [{"lb_endpoints": [{"endpoint": {"address": address(backend)}}]}]
    cluster = {"name": "app", "load_assignment": {"cluster_name": "app", "endpoints": endpoints}}
    document = json.dumps({"static_resources": {"listeners": listeners, "clusters": [cluster]}})
    machine.run(
        "envoy", ENVOY, "--config-yaml", document, "--concurrency", "1", "--disable-hot-restart", "-l", "warning"
    )


def host(stack, backend, leaf, roots):
    """Return a machine on which all examples are the service web."""
    texts = {"8080": str(backend), "/run/caserver/edge": "run/web", "/run/caserver/payments": "run/web"}
    machine = stack.enter_context(Machine([""], {**ANY_SERVICE, **texts, "http-request deny": "#"}))
    (files := machine.files("web")).mkdir()
    (files / "current").symlink_to(".")
    contents = {"cert": leaf["Chain"], "key": leaf["Key"], "combined": leaf["Chain"] + leaf["Key"], "roots": roots}
    for name, text in contents.items():
        (files / f"{name}.pem").write_text(text)
    return machine


def run_programs(new_host, ports, backend):
    """Start the programs, and put the ports of those that choose their own into ``ports``."""
    for name, program, setting in (
        ("new nginx", new_openssl.NGINX, ""),
        ("new nginx with TLS 1.2", new_openssl.NGINX, "ssl_protocols TLSv1.2;"),
        ("nginx", "nginx", ""),
        ("nginx with TLS 1.3", "nginx", "ssl_protocols TLSv1.3;"),
    ):
        machine = new_host()
        (machine.directory / "conf.d/web.conf").write_text(setting + machine.example("nginx/server.conf").read_text())
        run_nginx(machine, program)
        ports[name] = machine.port(8443)
    for name, python in (("new Python", new_openssl.PYTHON), ("Python", sys.executable)):
        machine.run(name, python, "-c", PYTHON, machine.files("web"), str(ports[name]))
    run_java(machine, "web", ports["Java"], backend)
    run_envoys(machine, ports, backend)
    run_haproxy(machine)
    run_go(machine)
    ports |= {"HAProxy": machine.port(8444), "Go": machine.port(8445)}


def read_late(port, client, stopping):
    """Relay a connection, so that the program gets several messages of the client at once."""
    with socket.create_connection((LOOPBACK, port)) as program:
        while True:
            if program in select.select([client, program], [], [])[0]:
                source, target = program, client
            else:
                source, target = client, program
                stopping.wait(LATE)
            if not (data := source.recv(1 << 16)):
                return
            target.sendall(data)


def listens(port):
    with suppress(ConnectionRefusedError), socket.create_connection((LOOPBACK, port)):
        return True
    return None


@pytest.fixture(scope="module")
def answers(tmp_path_factory):
    """Programs that have only the EC root answer the trials, and the chains after the real changes."""
    with ExitStack() as stack:
        cluster = stack.enter_context(Cluster(tmp_path_factory.mktemp("ca"), ["n1"], dev=True))
        (server,) = cluster
        server.program = new_openssl.CASERVER
        cluster.start_ready()
        backend, (root,) = stack.enter_context(application()), server.get("/v1/connect/ca/roots").json()["Roots"]
        ports = dict(zip(PROGRAMS, free_ports(len(PROGRAMS)), strict=True))
        stack.callback(give_back, [*ports.values()])
        run_programs(partial(host, stack, backend, signed(server, "web"), root["RootCert"]), ports, backend)
        for name, program in BUSY.items():
            ports[name] = urlsplit(stack.enter_context(serving(partial(read_late, ports[program])))).port
        queries = {"root": "root=mldsa-65", "leaf": "root=mldsa-65&leaf=mldsa-65"}
        trials = {name: server.put(f"{PATH}?{query}").json()["Trial"] for name, query in queries.items()}
        chains = {"before": signed(server, "shop")}
        settings = {"PrivateKeyType": "mldsa", "PrivateKeyBits": 65}
        server.request("PATCH", f"{CONFIGURATION}?allow-unchecked", {"Config": settings}).json()
        chains["valid root"] = signed(server, "shop")
        server.request("PATCH", f"{CONFIGURATION}?allow-unchecked", {"Config": {"LeafKeyType": "mldsa-65"}}).json()
        chains["valid leaf"] = signed(server, "shop", "mldsa", 65)
        for name, trial in trials.items():
            chains |= {f"stolen {name}": trial["Leaves"][0], f"stolen control of {name}": trial["Control"]}
        for name, port in ports.items():
            wait_for(name, partial(listens, port))
        found = ask(new_openssl.PYTHON, ports, **trials, **chains)
        found["root, by this Python"] = ask(sys.executable, ports, root=trials["root"])["root"]
        return found


@pytest.mark.parametrize("program", PROGRAMS)
@pytest.mark.parametrize(("trial", "truth"), [("root", "root"), ("root, by this Python", "root"), ("leaf", "leaf")])
def test_a_program_accepts_the_trial_exactly_if_it_admits_the_valid_chain(answers, program, trial, truth):
    verdict = answers[trial][program]

    assert answers["before"][program]
    assert verdict not in DOUBTS
    assert (verdict == "Accepts") == answers[f"valid {truth}"][program]


@pytest.mark.parametrize("program", KNOWN)
def test_the_programs_admit_what_the_guide_says(answers, program):
    assert (answers["valid root"][program], answers["valid leaf"][program]) == KNOWN[program]


def test_the_chains_and_keys_of_a_trial_get_nobody_in(answers):
    stolen = [each for name, each in answers.items() if name.startswith("stolen")]

    assert stolen == [dict.fromkeys(PROGRAMS, False)] * 4
