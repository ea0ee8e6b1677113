"""The setting ``check`` with real programs, through the three steps of a revocation."""

from __future__ import annotations

import asyncio
import os
import pwd
import shutil
import signal
import ssl
import sys
from contextlib import ExitStack
from datetime import UTC, datetime
from functools import partial

import pytest
from cryptography.hazmat.primitives.asymmetric.mldsa import MLDSA65PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from msgspec.structs import replace

from caserver.client.probe import Probe
from caserver.common.awaiting import first
from caserver.common.environment import SystemClock
from caserver.common.net.unix_socket import UnixSocket
from caserver.common.text.fields import Secret
from caserver.common.workers import DetachedWorkers
from caserver.host.workload.attestation import ServedSocket, of_everyone
from caserver.host.workload.check import GRACE, Check
from caserver.host.workload.files import write_files
from caserver.host.workload.given import Given
from caserver.host.workload.grpc_server import serve
from caserver.host.workload.settings import Workload
from caserver.pki.effect_report import Obstacle
from caserver.pki.keys import public_key_der
from tests.testkit.builders import mesh
from tests.testkit.doubles.identities import ROOT_KEYS, Host
from tests.testkit.processes.cluster import LOOPBACK
from tests.testkit.programs.examples import (
    ENVOY,
    POSTGRESQL,
    Machine,
    application,
    run_envoy,
    run_go,
    run_haproxy,
    run_nginx,
    run_postgresql,
)
from tests.testkit.waiting import HANG_LIMIT

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can start programs as their own users")

# It reads its files for each connection, and names no roots.
PYTHON = """
import socket, ssl, sys, threading
def serve(plain):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(f"{sys.argv[1]}/combined.pem")
    context.load_verify_locations(f"{sys.argv[1]}/roots.pem")
    context.verify_mode = ssl.CERT_REQUIRED
    with context.wrap_socket(plain, server_side=True) as connection:
        connection.recv(1)
listener = socket.create_server(("127.0.0.1", int(sys.argv[2])))
while True:
    threading.Thread(target=serve, args=(listener.accept()[0],)).start()
"""


def nginx(machine):
    shutil.copy(machine.example("nginx/server.conf"), machine.directory / "conf.d")
    run_nginx(machine)


def python(machine):
    machine.run("python", sys.executable, "-c", PYTHON, machine.files("web"), str(machine.port(8447)))


def reload(machine, program):
    if (unit := machine.directory / f"{program}.unit").exists():
        name, process = unit.read_text().split()
        os.kill(int(process), signal.Signals[f"SIG{name}"])


# How it starts, its service in the examples, its port, and what must be installed.
PROGRAMS = {
    "nginx": (nginx, "web", 8443, "nginx"),
    "haproxy": (run_haproxy, "edge", 8444, "haproxy"),
    "postgresql": (run_postgresql, "db", 5432, POSTGRESQL / "initdb"),
    "go": (run_go, "payments", 8445, "go"),
    "envoy": (run_envoy, "orders", 8446, ENVOY),
    "python": (python, "web", 8447, sys.executable),
}


class HurriedClock(SystemClock):
    """Waits only briefly, and counts the whole time."""

    ahead = 0.0

    def monotonic(self):
        return super().monotonic() + self.ahead

    def timeout(self, seconds):
        self.ahead += min(seconds * 4, GRACE / 2)
        return super().timeout(0.05)


def after(host, service, *steps):
    for each in steps:
        each()
    return Given(host.identities.leaves[service], host.identities.bundle)


async def look(check, changed, given):
    """Return the obstacle after a look that has shown something. A busy or reloading program may show nothing."""
    while True:
        check.expect(given, is_loading=True)
        await asyncio.sleep(0)
        changed.clear()
        check.expect(given, is_loading=False)
        await changed.wait()
        if check.obstacle == Obstacle.NOT_LOADED or (check.obstacle is None and check.shows_roots):
            return check.obstacle


@pytest.mark.parametrize("program", PROGRAMS)
async def test_each_step_that_a_program_misses_is_found_and_none_that_it_takes(program):
    start, service, port, needed = PROGRAMS[program]
    if not shutil.which(needed):
        pytest.skip(f"{program} is not installed")
    host, at_socket, changed = Host(service), Host(), asyncio.Event()

    def load(leaf, bundle):
        at_socket.publish(replace(host.identities, leaves={service: leaf}, bundle=bundle))
        write_files(workload, workload.directory, leaf, bundle)
        reload(machine, program)

    async def reload_again():
        """Repeat the signal as the agent does, because HAProxy can ignore one."""
        reload(machine, program)
        await asyncio.sleep(0.5)  # no event shows the end of a reload

    async def verdict(given, wanted):
        async with asyncio.timeout(HANG_LIMIT):
            while (found := await look(check, changed, given)) is not None and wanted is None:
                await reload_again()
        assert found == wanted

    with ExitStack() as stack:
        texts = {"8080": str(stack.enter_context(application())), "web.internal": LOOPBACK}
        machine = stack.enter_context(Machine([""], texts))
        address = LOOPBACK, machine.port(port)
        owner = pwd.getpwnam("postgres").pw_uid if program == "postgresql" else None
        workload = Workload(service, owner, directory=machine.files(service), check=address)
        load((before := after(host, service)).leaf, before.bundle)
        server = await serve(at_socket, ServedSocket(UnixSocket(machine.files("workload.sock")), of_everyone(service)))
        await asyncio.to_thread(start, machine)
        sources = {"clock": HurriedClock(), "workers": DetachedWorkers(), "files": [machine.directory / "checked"]}
        started = partial(Check, workload, Probe(address), repeat=lambda *_: None, on_change=changed.set, **sources)
        task = asyncio.create_task((check := started()).run())
        try:
            await verdict(before, None)
            for steps in ([host.add_root, host.renew], [host.shorten], [host.withdraw]):
                given = after(host, service, *steps)
                await verdict(given, Obstacle.NOT_LOADED)
                task.cancel()  # a restart of the agent repairs nothing
                task = asyncio.create_task((check := started()).run())
                await verdict(given, Obstacle.NOT_LOADED)
                if given.leaf != before.leaf and given.bundle != before.bundle:  # it takes only the leaf
                    load(given.leaf, before.bundle)
                    while check.chain != given.leaf.chain:
                        await verdict(given, Obstacle.NOT_LOADED)
                        await reload_again()
                load(given.leaf, given.bundle)
                await verdict(given, None)
                assert (check.chain, check.roots, check.shows_roots) == (given.leaf.chain, {*given.bundle.roots}, True)
                before = given
        finally:
            task.cancel()
            await server.close()


SITES = """
ssl_certificate {web}/combined.pem;
ssl_certificate_key {web}/combined.pem;
ssl_client_certificate {web}/roots.pem;
ssl_verify_client on;
server {{ listen {0} ssl; ssl_certificate {db}/combined.pem; ssl_certificate_key {db}/combined.pem; }}
server {{ listen {1} ssl; ssl_reject_handshake on; }}
server {{ listen {0} ssl; listen {1} ssl; server_name web.mesh.internal; }}
server {{ listen {2} ssl proxy_protocol; listen {3}; }}
"""


@pytest.mark.skipif(not shutil.which("nginx"), reason="nginx is not installed")
async def test_a_healthy_nginx_is_never_accused_or_reloaded():
    host = Host("web", "db", dns_names=("api.example.test", "web.mesh.internal"))
    repeated = []

    async def first_result(port):
        changed = asyncio.Event()
        check = Check(
            Workload("web", command=("reload",), check=(LOOPBACK, port)),
            Probe((LOOPBACK, port)),
            repeat=lambda *_: repeated.append(port),
            on_change=changed.set,
            clock=HurriedClock(),
            workers=DetachedWorkers(),
            files=[machine.directory / f"checked-{port}"],
        )
        check.expect(after(host, "web"), is_loading=False)
        await first(check.run(), changed.wait())
        return check.obstacle or (check.proof.strength if check.shows_roots else check.proof.doubt).name

    with Machine([""]) as machine:
        folders = {service: machine.files(service) for service in ("web", "db")}
        for service, folder in folders.items():
            given = after(host, service)
            write_files(Workload(service, directory=folder), folder, given.leaf, given.bundle)
        ports = [*map(machine.port, range(8443, 8448))]
        sites = SITES.format(*(f"{LOOPBACK}:{port}" for port in ports), **folders)
        (machine.directory / "conf.d" / "sites.conf").write_text(sites)
        await asyncio.to_thread(run_nginx, machine)
        results = await asyncio.gather(*map(first_result, ports))

    assert (results, repeated) == (["VERIFIED", "VERIFIED", "OTHER_PROTOCOL", "OTHER_PROTOCOL", "PORT_CLOSED"], [])


def with_mldsa_key(given):
    """Return the identity with a leaf that OpenSSL before 3.5 cannot present."""
    key = MLDSA65PrivateKey.generate()
    template = replace(mesh.order("edge", start=datetime.now(UTC)), public_key=public_key_der(key.public_key()))
    signed = mesh.leaf(ssl.DER_cert_to_PEM_cert(given.bundle.roots[0]), ROOT_KEYS[0], template)
    pem = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()
    return replace(given, leaf=replace(given.leaf, chain=(ssl.PEM_cert_to_DER_cert(signed),), key=Secret(pem)))


@pytest.mark.skipif(not shutil.which("haproxy"), reason="haproxy is not installed")
@pytest.mark.parametrize(
    ("former_root", "obstacle"),
    [("is kept", Obstacle.NOT_LOADED), ("is kept for a partner", None), ("is gone with its ML-DSA leaf", None)],
)
async def test_a_former_root_that_the_program_does_not_name(former_root, obstacle):
    host = Host("edge")
    before = after(host, "edge")
    given = after(host, "edge", host.add_root, host.renew, host.shorten, host.withdraw)
    hidden = before if "kept" in former_root else given
    if "partner" in former_root:
        given = replace(given, foreign=(replace(before.bundle, trust_domain="eu.example.org"),))
    if "ML-DSA" in former_root:
        before = with_mldsa_key(before)
    changed = asyncio.Event()

    with application() as backend, Machine([""], {"8080": str(backend), "web.internal": LOOPBACK}) as machine:
        workload = Workload("edge", directory=machine.files("edge"), check=(LOOPBACK, machine.port(8444)))
        write_files(workload, workload.directory, hidden.leaf, hidden.bundle)
        copy = shutil.copy(workload.directory / "roots.pem", machine.directory)
        write_files(workload, workload.directory, given.leaf, given.bundle)
        settings = machine.example("haproxy/haproxy.cfg")
        settings.write_text(settings.read_text().replace(" no-tls-tickets\n", f" ca-verify-file {copy}\n"))
        machine.run("haproxy", "haproxy", "-f", settings)
        check = Check(
            workload,
            Probe(workload.check),
            repeat=lambda *_: None,
            on_change=changed.set,
            clock=HurriedClock(),
            workers=DetachedWorkers(),
            files=[machine.directory / "checked"],
        )
        check.expect(before, is_loading=True)
        async with asyncio.timeout(HANG_LIMIT):
            await first(check.run(), look(check, changed, given))

    assert (check.chain, check.obstacle) == (given.leaf.chain, obstacle)
