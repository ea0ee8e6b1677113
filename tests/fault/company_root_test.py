"""nginx, Envoy, Go and Python connect while the CA moves below a company's root and back, and each leader is killed."""

from __future__ import annotations

import os
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from tests.testkit.processes.cluster import Cluster, run_cli, wait_for
from tests.testkit.programs import openssl
from tests.testkit.programs.examples import hurried
from tests.testkit.rigs.nodes import split_chain
from tests.testkit.traffic.service_mesh import WITH_GO, service_mesh

HANDSHAKES = 16  # of each client after each step; four with each server
PAUSE = 0.08
USAGE = "keyUsage=critical,keyCertSign,cRLSign"
PLANNED = "CA change planned"
QUICK_POLL = 0.001  # seconds; a change takes some 50 ms

pytestmark = pytest.mark.skipif(
    os.geteuid() != 0 or not all(map(shutil.which, ("nginx", "go"))), reason="needs nginx, Go and root"
)


class Company:
    """An offline root, used only through the openssl command."""

    def __init__(self, directory):
        self._directory, self._key, self._root = directory, directory / "company.key", directory / "company.crt"
        openssl.run(
            *("req", "-x509", "-config", os.devnull, "-newkey", "rsa:2048", "-nodes", "-days", "7300"),
            *("-subj", "/O=Example/CN=Example Root", "-keyout", str(self._key), "-out", str(self._root)),
            *("-addext", "basicConstraints=critical,CA:TRUE", "-addext", USAGE, "-addext", "subjectKeyIdentifier=hash"),
        )
        self.root = self._root.read_text()

    def sign(self, csr, *, pathlen=1):
        """Return the file with the intermediate and the root."""
        request, extensions, chain = (self._directory / name for name in ("mesh.csr", "extensions", "chain.pem"))
        request.write_text(csr)
        extensions.write_text(f"basicConstraints=critical,CA:TRUE,pathlen:{pathlen}\n{USAGE}\n")
        signed = openssl.run(
            *("x509", "-req", "-in", str(request), "-CA", str(self._root), "-CAkey", str(self._key), "-days", "730"),
            *("-copy_extensions", "copy", "-extfile", str(extensions)),
        )
        chain.write_text(signed + self.root)
        return str(chain)


def connect_ca(node, *arguments):
    return run_cli("connect", "ca", *arguments, environ={"CONSUL_HTTP_ADDR": node.url})


def succeeded(done):
    assert done.returncode == 0, done.stderr
    return done.stdout


def change_and_kill_the_leader(cluster, *arguments):
    """Run a command at a follower, and kill the leader when a follower has stored the announcement of the change."""
    leader, (through, _) = cluster.leader(), cluster.followers()
    before, plans, journal = active_key(through), leader.log.count(PLANNED), through.data_dir / "raft.log"
    written = journal.stat().st_mtime_ns

    def is_announced():
        return leader.log.count(PLANNED) > plans and journal.stat().st_mtime_ns != written

    with ThreadPoolExecutor(1) as background:
        command = background.submit(connect_ca, through, *arguments)
        wait_for("the announcement", lambda: is_announced() or command.done() or None, poll=QUICK_POLL)
        cluster.kill(leader)
    cluster.restart(leader)
    cluster.wait_ready()
    if "unknown" in command.result().stderr and active_key(through) == before:
        succeeded(connect_ca(through, *arguments))
    else:
        succeeded(command.result())
    assert active_key(through) != before


def roots_of(node):
    return node.get("/v1/connect/ca/roots?consistent").json()["Roots"]


def active_key(node):
    return next(root["SigningKeyID"] for root in roots_of(node) if root["Active"])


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
