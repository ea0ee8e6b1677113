"""``-once`` with ``check``, and a real TLS server."""

import asyncio
import socket
import ssl
import threading
from contextlib import suppress

import pytest
from structlog.testing import capture_logs

from caserver.host.workload.given import read_given
from caserver.pki.effect_report import Obstacle
from tests.testkit.doubles.fake_ca import FakeCA, serving
from tests.testkit.host.reporting_agent import Rig, files


class Program:
    """Requires client certificates. Only a restart that works lets it read the roots."""

    def __init__(self, directory, listener):
        self._directory, self._listener, self.was_called = directory, listener, threading.Event()
        self.address, self.restart_works = f"127.0.0.1:{listener.getsockname()[1]}", True
        self.load(roots=True)

    def load(self, *, roots):
        if roots:
            self._roots = (self._directory / "roots.pem").read_text()
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(self._directory / "combined.pem")
        tls.load_verify_locations(cadata=self._roots)
        tls.verify_mode, self._tls = ssl.CERT_REQUIRED, tls

    async def execute(self, command):
        self.load(roots=self.restart_works and command == ("echo",))
        return ""

    def serve(self):
        with suppress(OSError):  # the listener is shut down
            while True:
                plain = self._listener.accept()[0]
                with suppress(OSError), plain, self._tls.wrap_socket(plain, server_side=True) as connection:
                    connection.recv(1)
                self.was_called.set()


@pytest.fixture
def rig():
    ca = FakeCA()
    ca.window = 0.1
    ca.take_reports()
    with serving(ca) as address:
        yield Rig(ca, address)


@pytest.fixture
async def program(rig, tmp_path):
    assert await once(rig, **files(tmp_path)) == 0
    with socket.create_server(("127.0.0.1", 0)) as listener:
        found = Program(tmp_path, listener)
        (thread := threading.Thread(target=found.serve)).start()
        yield found
        listener.shutdown(socket.SHUT_RDWR)
        thread.join()


async def once(rig, **web):
    agent, settings = rig.made({"web": web})
    return await agent.run_once(settings)


@pytest.mark.slow
async def test_a_program_that_loads_nothing_fails_the_run_although_the_roots_change_meanwhile(rig, program, tmp_path):
    rig.ca.rotate()
    rig.ca.shorten()
    run = asyncio.create_task(once(rig, **files(tmp_path), check=program.address))
    await asyncio.to_thread(program.was_called.wait, 20)
    rig.ca.withdraw()

    assert (await run, rig.ca.reports[-1].services[0].obstacle) == (1, Obstacle.NOT_LOADED)


@pytest.mark.slow
async def test_a_restart_that_has_loaded_no_roots_is_repeated(rig, program, tmp_path):
    web = {**files(tmp_path), "exec_roots": "echo"}
    rig.execute, program.restart_works = program.execute, False
    rig.ca.rotate()
    assert await once(rig, **web) == 0
    program.restart_works = True

    assert await once(rig, **web, check=program.address) == 0
    assert program.was_called.is_set()


async def test_files_without_a_command_are_not_checked_and_the_run_says_so(rig, program, tmp_path):
    with capture_logs() as logs:
        assert await once(rig, directory=str(tmp_path), check=program.address) == 0
    assert [line["service"] for line in logs if "is not checked" in line["event"]] == ["web"]
    assert not program.was_called.is_set()


@pytest.mark.slow
async def test_a_run_restarts_a_program_only_once(rig, program, tmp_path):
    ran = []

    async def execute(command):
        ran.append(command)
        return await program.execute(command)

    rig.execute, program.restart_works = execute, False
    rig.ca.rotate()

    assert await once(rig, **files(tmp_path), exec_roots="echo", check=program.address) == 1
    assert (ran.count(("echo",)), rig.ca.reports[-1].services[0].obstacle) == (1, Obstacle.NOT_LOADED)


async def test_former_identities_stay_in_the_directory_of_their_service(rig, program, tmp_path):
    other, rig.execute = tmp_path / "other", program.execute
    agent, settings = rig.made({"db": files(other), "web": {**files(tmp_path), "check": program.address}})

    assert await agent.run_once(settings) == 0
    assert (settings.state_path.parent, [*other.glob("*checked*")]) == (other, [])
    assert {each.leaf.service for each in read_given([*tmp_path.glob("*checked*")])} == {"web"}


@pytest.mark.slow
async def test_the_restart_of_another_service_does_not_prevent_a_repetition(rig, program, tmp_path):
    web = {**files(tmp_path), "exec_roots": "echo"}
    rig.execute, program.restart_works = program.execute, False
    rig.ca.rotate()
    assert await once(rig, **web) == 0
    program.restart_works = True
    db = {"directory": str(tmp_path / "db"), "exec_roots": "echo db"}
    agent, settings = rig.made({"web": {**web, "check": program.address}, "db": db})

    assert await agent.run_once(settings) == 0


@pytest.mark.slow
async def test_a_run_repeats_a_reload_that_has_loaded_nothing(rig, program, tmp_path):
    ran = []

    async def execute(command):
        ran.append(command)
        program.load(roots=len(ran) > 1)
        return ""

    rig.execute = execute
    rig.ca.rotate()

    assert (await once(rig, **files(tmp_path), check=program.address), len(ran)) == (0, 2)


@pytest.mark.parametrize("is_once", [True, False])
async def test_an_agent_keeps_former_identities_beside_its_state_file(rig, program, tmp_path, is_once):
    (private := tmp_path / "private").mkdir()
    rig.execute = program.execute
    web = {**files(tmp_path), "check": program.address}
    agent, settings = rig.made({"web": web}, state_file=str(private / "state"))

    run = asyncio.create_task(agent.run_once(settings) if is_once else agent.run(settings))
    if not is_once:
        await asyncio.to_thread(program.was_called.wait, 20)  # the check saves them before it looks
        agent.stop()

    assert await run == 0
    assert [each.parent for each in tmp_path.rglob("*checked*")] == [private]
