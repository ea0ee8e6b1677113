"""nginx, Envoy, Go and Python connect while the CA moves into SoftHSM, below a company's root, and on to Vault.

Each change loses its leader, and one server loses its device.
"""

from __future__ import annotations

import json
import os
import shutil
from contextlib import ExitStack, contextmanager
from datetime import timedelta

import pytest
from cryptography import x509

from caserver.pki.certificates import load_certificate
from tests.testkit.processes.ca_changes import (
    HANDSHAKES,
    PAUSE,
    Company,
    answer,
    change_and_kill_the_leader,
    connect_ca,
    new_leaf,
    saved_state,
    succeeded,
)
from tests.testkit.processes.cluster import CONFIGURATION, SLOW_POLL, Cluster, wait_for
from tests.testkit.programs import openbao, openssl, softhsm
from tests.testkit.programs.examples import hurried
from tests.testkit.traffic.callers import Callers
from tests.testkit.traffic.service_mesh import WITH_GO, service_mesh
from tests.testkit.trials.fortnight.peers import Files, Server, accepts

LEAF_HOURS = 30  # not the default
REQUESTS = 3  # of each caller, before and after a fault
REQUEST_PAUSE = 0.15  # seconds; three callers stay below CSRMaxPerSecond
ORPHAN_ENDS_WITHIN = 30  # seconds; a process that hangs in the module ends 13 s after the call
PROTECTED = {"sensitive", "always sensitive", "never extractable", "local"}

pytestmark = [
    pytest.mark.story,
    pytest.mark.skipif(
        os.geteuid() != 0 or not all(map(shutil.which, ("nginx", "go"))), reason="needs nginx, Go and root"
    ),
]


@contextmanager
def served(cluster):
    """Ask every server for new leaves and for the roots all the time, and fail if one request fails."""
    exchanges = {}
    for node in cluster:
        exchanges[f"leaf {node.name}"] = lambda node=node: new_leaf(node)["Service"]
        exchanges[f"roots {node.name}"] = lambda node=node: answer(node, "/v1/connect/ca/roots")["ActiveRootID"]

    def flow():
        before = callers.counts()
        wait_for("answers", lambda: any(callers.errors.values()) or least_since(before, callers) >= REQUESTS or None)

    with Callers(exchanges, pause=REQUEST_PAUSE) as callers:
        flow()
        yield callers
        flow()
    assert not any(callers.errors.values()), callers.errors


def least_since(before, callers, kind=""):
    return min(made - before[name] for name, made in callers.counts().items() if name.startswith(kind))


def wait_for_handover(cluster, leader):
    wait_for(f"{leader.name} to hand over", lambda: cluster.leader() is not leader or None)


def problems(node):
    """Return what ``doctor`` finds, without its warnings."""
    done = connect_ca(node, "doctor", "-format=json")
    found = [each["Result"] for each in json.loads(done.stdout)["Checks"] if each["Remedy"] and not each["IsWarning"]]
    assert done.returncode == bool(found), done.stdout
    return found


def check_keys(cluster, hsm, *, expected):
    """The token has the keys of the provider's roots and no others. The state has only their names."""

    def settled():  # a change that was aborted leaves a key for a while
        state = saved_state(cluster)
        return None if any(each.destroys for each in state.cleanups) else state

    state = wait_for("the destruction of unused keys", settled, poll=SLOW_POLL)
    roots = [root for root in state.roots if root.provider == "pkcs11"]
    assert [root.sealed_key for root in roots] == [None] * expected
    assert [bool(root.sealed_key) for root in state.roots if root.provider == "consul"] == [True]
    assert not state.pending_key
    labels = sorted(root.key_name.label for root in roots)
    assert [(label, set(access)) for label, access in hsm.protections()] == [(label, PROTECTED) for label in labels]
    assert hsm.labels("pubkey") == labels


def check_settings(cluster, provider):
    """The settings of all providers have survived, in the configuration and in a leaf."""
    found = cluster.leader().get(CONFIGURATION).json()
    settings = found["Provider"], found["Config"]["LeafDNSNames"], found["Config"]["LeafCertTTL"]
    assert settings == (provider, ["{service}.mesh.internal"], f"{LEAF_HOURS}h")
    issued = new_leaf(cluster.followers()[0])
    leaf = load_certificate(issued["CertPEM"])
    names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert names.get_values_for_type(x509.DNSName) == [f"{issued['Service']}.mesh.internal"]
    assert round((leaf.not_valid_after_utc - leaf.not_valid_before_utc) / timedelta(hours=1)) == LEAF_HOURS


def check_wrong_client(mesh):
    """Each server accepts the leaf of ``shop``, and refuses the same one from another key."""
    shop = Files.of(mesh.shop.files("shop"))
    for port in mesh.servers:
        server = Server(mesh.web.files("web"), mesh.web.port(port))
        assert (accepts(server, shop), accepts(server, shop.of_foreign_ca())) == (True, False), port


def check_wrong_server(mesh):
    """Each client refuses the server in Go when that presents a leaf from another key. This ends the mesh."""
    mesh.agents[0].kill()
    web = mesh.web.files("web")
    (web / "current/cert.pem").write_text(Files.of(web).of_foreign_ca().chain)
    wait_for("a refusal by each client", lambda: all(mesh.clients.errors.values()) or None)


def take_the_device_from_the_leader(cluster, ways):
    """Return the server that has lost it."""
    leader = cluster.leader()
    with served(cluster):
        ways[leader.name].take_away()
        wait_for_handover(cluster, leader)
    for node in cluster:
        (problem,) = problems(node)
        assert problem.startswith(f"KeyUnreachable: {leader.name} cannot sign: ")
    return leader


def hang_the_module_of_the_leader(cluster, ways):
    """Return the server whose module hangs."""
    leader = cluster.leader()
    with served(cluster) as callers:
        ways[leader.name].fault("hang")
        before = callers.counts()
        wait_for_handover(cluster, leader)
        assert least_since(before, callers, "roots") >= REQUESTS  # while the signature was pending
    return leader


def kill_with_its_module_loaded(cluster, hsm, node):
    wait_for("a process with the module", lambda: node.process.pid in hsm.module_processes().values() or None)
    cluster.kill(node)
    cluster.restart(node)
    cluster.wait_ready()


def orphans(cluster, hsm):
    servers = {node.process.pid for node in cluster}
    return [pid for pid, parent in hsm.module_processes().items() if parent not in servers]


def test_no_handshake_fails_on_the_way_through_an_hsm(tmp_path):
    softhsm.require()
    company, hsm = Company(tmp_path), softhsm.SoftHSM(tmp_path / "hsm")
    with Cluster(tmp_path / "servers") as cluster, ExitStack() as stack:
        ways = hsm.attach(cluster, faulty=True)
        cluster.start()
        vault = stack.enter_context(openbao.in_memory(tmp_path))
        cluster.wait_ready()
        addresses = [stack.enter_context(hurried(node)) for node in cluster]
        mesh = stack.enter_context(service_mesh(cluster.leader(), addresses, pause=PAUSE, servers=WITH_GO))
        cluster.leader().request("PATCH", CONFIGURATION, {"Config": {"LeafCertTTL": f"{LEAF_HOURS}h"}}).json()
        assert hsm.labels() == []

        def step(provider, *arguments, keys):
            former = mesh.issuers()
            change_and_kill_the_leader(cluster, *arguments)
            mesh.wait_until_left(former)
            mesh.wait_for_handshakes(HANDSHAKES, mesh.clients.counts())
            check_wrong_client(mesh)
            check_settings(cluster, provider)
            check_keys(cluster, hsm, expected=keys)
            wait_for("the end of orphans", lambda: not orphans(cluster, hsm) or None, within=ORPHAN_ENDS_WITHIN)

        def company_accepts():
            return openssl.accepts(tmp_path, Files.of(mesh.web.files("web")).chain, company.root)

        step("pkcs11", "update", "Provider=pkcs11", keys=1)
        assert not company_accepts()

        # One server stays without its device during the next change.
        without = take_the_device_from_the_leader(cluster, ways)
        chain = company.sign(succeeded(connect_ca(without, "csr")), pathlen=2)  # for root and intermediate of Vault
        assert not saved_state(cluster).pending_key.sealed_key
        step("pkcs11", "install-chain", chain, keys=2)
        assert company_accepts()
        ways[without.name].give()
        wait_for("a healthy CA", lambda: not problems(without) or None, poll=SLOW_POLL)

        # One module hangs from here on.
        kill_with_its_module_loaded(cluster, hsm, hang_the_module_of_the_leader(cluster, ways))
        (token := tmp_path / "token").write_text(vault.token)
        paths = ("RootPKIPath=root", "IntermediatePKIPath=intermediate")
        step("vault", "update", "Provider=vault", f"Address={vault.address}", f"Token=@{token}", *paths, keys=2)
        assert company_accepts()  # through the certificate that the key in the device has cross-signed
        assert problems(cluster.leader()) == []

        mesh.check()
        check_wrong_server(mesh)
    # The last servers are killed, and their children end a moment later by themselves.
    wait_for("the end of all processes with the module", lambda: hsm.module_processes() == {} or None)
