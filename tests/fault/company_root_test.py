"""nginx, Envoy, Go and Python connect while the CA moves below a company's root and back, and each leader is killed."""

from __future__ import annotations

import os
import shutil
from contextlib import ExitStack

import pytest

from tests.testkit.processes.ca_changes import (
    HANDSHAKES,
    PAUSE,
    Company,
    change_and_kill_the_leader,
    connect_ca,
    roots_of,
    succeeded,
)
from tests.testkit.processes.cluster import Cluster
from tests.testkit.programs import openssl
from tests.testkit.programs.examples import hurried
from tests.testkit.rigs.nodes import split_chain
from tests.testkit.traffic.service_mesh import WITH_GO, service_mesh

pytestmark = [
    pytest.mark.story,
    pytest.mark.skipif(
        os.geteuid() != 0 or not all(map(shutil.which, ("nginx", "go"))), reason="needs nginx, Go and root"
    ),
]


def test_no_handshake_fails_below_a_company_root_and_on_the_way_back(tmp_path):
    company = Company(tmp_path)
    with Cluster(tmp_path / "servers").start_ready() as cluster, ExitStack() as stack:
        addresses = [stack.enter_context(hurried(node)) for node in cluster]
        mesh = stack.enter_context(service_mesh(cluster.leader(), addresses, pause=PAUSE, servers=WITH_GO))

        def step(*arguments):
            """Change the CA, and return the trust bundle once all programs use new leaves."""
            former = mesh.issuers()
            change_and_kill_the_leader(cluster, *arguments)
            mesh.wait_until_left(former)
            mesh.wait_for_handshakes(HANDSHAKES, mesh.clients.counts())
            return (mesh.web.files("web") / "roots.pem").read_text()

        def company_accepts():
            files = (mesh.web.files("web"), mesh.shop.files("shop"))
            return {openssl.accepts(tmp_path, (each / "cert.pem").read_text(), company.root) for each in files}

        assert company_accepts() == {False}
        bundle = step("install-chain", company.sign(succeeded(connect_ca(cluster.leader(), "csr"))))
        assert company.root in bundle
        assert company_accepts() == {True}

        assert step("install-chain", company.sign(succeeded(connect_ca(cluster.leader(), "csr")))) == bundle
        assert company_accepts() == {True}

        assert step("rotate") != bundle
        assert company_accepts() == {True}  # through the cross-signed certificate
        assert [root["Active"] for root in roots_of(cluster.leader()) if root["RootCert"] == company.root] == [False]
        mesh.check()

        # The checks can fail: a peer that trusts only the company's root rejects a leaf without its chain.
        for agent in mesh.agents:
            agent.kill()
        (mesh.shop.files("shop") / "current/roots.pem").write_text(company.root)
        leaf = mesh.web.files("web") / "current/cert.pem"
        leaf.write_text(split_chain(leaf.read_text())[0])
        with pytest.raises(AssertionError, match="failures"):
            mesh.wait_for_handshakes(10 * HANDSHAKES, mesh.clients.counts())
