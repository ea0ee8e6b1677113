"""What is in effect for a service, with real files and streams, and programs that behave."""

from __future__ import annotations

import asyncio
import random
import shutil
import ssl
from contextlib import asynccontextmanager
from math import inf

import pytest
from cryptography.hazmat.primitives.serialization import Encoding

from caserver.client.client import ClientSettings
from caserver.client.probe import Handshake
from caserver.client.spiffe_messages import SECURITY_HEADER, DiscoveryRequest
from caserver.host.workload.check import GRACE
from caserver.host.workload.delivery import CHECK as CHECK_EVERY
from caserver.host.workload.effects import SLOW
from caserver.host.workload.given import given_files
from caserver.host.workload.sds import stream_secrets
from caserver.host.workload.settings import Workload, read_settings
from caserver.host.workload.spiffe_api import follow, x509_svids
from caserver.host.workload.streams import RETURNS_WITHIN
from caserver.pki.certificates import read_all
from caserver.pki.effect_report import Obstacle
from tests.testkit.doubles.fakes import settle
from tests.testkit.host.effect_rig import CHECK, RELOAD, RESTART, Rig


@pytest.fixture
def rig(tmp_path):
    return Rig(tmp_path / "web")


async def test_files_are_confirmed_by_their_command_at_each_step(rig):
    async with rig.agent(command=RELOAD):
        assert await rig.after(0) == ("A", "A", True, None)
        assert await rig.after(0, rig.rotate) == ("AB", "BA", True, None)
        assert await rig.after(4, rig.host.shorten) == ("AB", "BA", True, None)  # the pause between two runs
        assert rig.effect.is_pending
        assert await rig.after(1) == ("AB", "B", True, None)
        assert await rig.after(5, rig.host.withdraw) == ("B", "B", True, None)
        assert not rig.effect.is_pending


async def test_files_without_a_command_are_only_written(rig):
    async with rig.agent():
        assert await rig.after(0, rig.rotate) == ("AB", "BA", False, None)


@pytest.mark.slow
async def test_a_failing_command_keeps_the_former_identity_with_its_withdrawn_root(rig):
    async with rig.agent(command=RELOAD):
        rig.fails = True
        for change in (rig.rotate, rig.host.shorten, rig.host.withdraw, *[rig.host.renew] * 6):
            assert await rig.after(60, change) == ("A", "A", True, Obstacle.COMMAND_FAILED)
        assert rig.effects.has_failed("web")
        rig.fails = False
        assert await rig.after(30) == ("B", "B", True, None)


@pytest.mark.parametrize(
    ("fails", "expected"), [(False, ("AB", "BA", True, None)), (True, ("", "", True, "CommandFailed"))]
)
async def test_after_a_restart_only_applied_files_are_known(rig, fails, expected):
    async with rig.agent(command=RELOAD):
        rig.fails = fails
        await rig.after(1, rig.rotate)
    rig.fails = True
    async with rig.agent(command=RELOAD):
        assert await rig.after(0) == expected


async def test_a_slow_command_is_loading(rig):
    async with rig.agent(command=RELOAD):
        rig.seconds = 20
        assert await rig.after(SLOW - 0.1, rig.rotate) == ("A", "A", True, None)
        assert await rig.after(0.2) == ("A", "A", True, Obstacle.LOADING)
        assert not rig.effects.has_failed("web")
        assert await rig.after(20) == ("AB", "BA", True, None)


@pytest.mark.parametrize("command", [(), RELOAD])
async def test_files_that_cannot_be_written_stay_in_effect(rig, command):
    async with rig.agent(command=command):
        (obstacle := rig.directory / ".caserver-draft").touch()
        assert await rig.after(0, rig.rotate) == ("A", "A", bool(command), Obstacle.WRITE_FAILED)
        obstacle.unlink()
        assert await rig.after(5) == ("AB", "BA", bool(command), None)


async def test_a_pending_restart_keeps_the_former_roots(rig):
    async with rig.agent(command=RELOAD, roots_command=RESTART, roots_spread=600, roots_offset=200):
        assert await rig.after(10, rig.rotate) == ("A", "BA", True, Obstacle.RESTART_DUE)
        assert rig.effect.restart_at - rig.clock.monotonic() == pytest.approx(180)
    async with rig.agent(command=RELOAD, roots_command=RESTART, roots_spread=600, roots_offset=200):
        assert await rig.after(0) == ("", "BA", True, Obstacle.RESTART_DUE)
        assert await rig.after(171) == ("AB", "BA", True, None)


async def test_without_exec_only_a_restart_confirms_a_leaf(rig):
    async with rig.agent(roots_command=RESTART):
        assert await rig.after(10, rig.rotate) == ("AB", "BA", True, None)
        assert await rig.after(10, rig.host.shorten) == ("AB", "B", False, None)
        assert await rig.after(10, rig.host.withdraw) == ("B", "B", True, None)


@pytest.mark.parametrize(("due_in", "runs"), [(3, [13]), (20, [10, 15])])
@pytest.mark.parametrize("setting", ["command", "roots_command"])
async def test_the_run_for_a_new_root_waits_for_a_leaf_that_is_due_soon(rig, due_in, runs, setting):
    async with rig.agent(**{setting: RELOAD}):
        rig.leaf_in = due_in
        assert (await rig.after(3, rig.host.add_root))[3] is None
        rig.leaf_in = inf
        await rig.after(60, rig.host.renew)
    assert [at for at, _ in rig.ran[1:]] == (runs if setting == "command" else runs[:1])


class Envoy:
    """One SDS stream that takes each answer, and reacts when the test says so."""

    def __init__(self, rig, name):
        self._name, self._requests, self._nonce = name, asyncio.Queue(), ""
        self._task = asyncio.create_task(self._read(stream_secrets(rig.caller(), self._sent())))
        self.ack()

    async def _sent(self):
        while True:
            yield await self._requests.get()

    async def _read(self, answers):
        async for each in answers:
            self._nonce = each.nonce

    def ack(self, **fields):
        request = DiscoveryRequest(resource_names=[self._name], response_nonce=self._nonce, **fields)
        self._requests.put_nowait(request.SerializeToString())

    def nack(self):
        self.ack(error_detail={"message": "no"})

    def close(self):
        self._task.cancel()


async def test_envoy_confirms_leaf_and_roots_on_their_own_streams(rig):
    async with rig.agent(directory=None):
        assert await rig.after(0) == ("A", "A", True, None)  # no client
        leaf, roots = Envoy(rig, "default"), Envoy(rig, "ROOTCA")
        assert await rig.after(0) == ("", "", True, None)
        assert await rig.after(0, leaf.ack, roots.ack) == ("A", "A", True, None)
        assert await rig.after(SLOW, rig.rotate) == ("A", "A", True, Obstacle.LOADING)
        assert await rig.after(0, leaf.ack, roots.nack) == ("A", "BA", True, Obstacle.SECRET_REJECTED)
        assert await rig.after(0, roots.ack) == ("A", "BA", True, Obstacle.SECRET_REJECTED)  # the same nonce
        assert await rig.after(0, rig.host.withdraw) == ("A", "BA", True, Obstacle.SECRET_REJECTED)
        assert await rig.after(0, roots.ack) == ("B", "BA", True, None)
        await rig.after(0, rig.host.shorten)
        assert await rig.after(0, leaf.nack) == ("B", "BA", True, Obstacle.SECRET_REJECTED)
        assert await rig.after(0, leaf.close, roots.close) == ("B", "B", True, None)


async def test_a_client_of_the_workload_api_that_does_not_read_is_the_oldest(rig):
    async with rig.agent(command=RELOAD):
        answers = follow(rig.caller(), dict([SECURITY_HEADER]), x509_svids)
        await anext(answers)
        reading = asyncio.ensure_future(anext(answers))
        assert await rig.after(0) == ("A", "A", True, None)
        assert await rig.after(SLOW, rig.rotate) == ("A", "A", True, Obstacle.LOADING)
        await reading
        reading = asyncio.ensure_future(anext(answers))
        assert await rig.after(0) == ("AB", "BA", True, None)
        reading.cancel()


@pytest.mark.slow
@pytest.mark.parametrize(("step", "had"), [(0, ("A", "A")), (1, ("AB", "BA")), (2, ("AB", "B"))])
async def test_check_finds_a_reload_that_loads_nothing_and_repeats_it(rig, step, had):
    steps = rig.rotate, rig.host.shorten, rig.host.withdraw
    async with rig.agent(command=RELOAD, check=CHECK):
        for each in steps[:step]:
            await rig.after(10, each)
        rig.ignores, rig.ran = True, []
        assert await rig.after(GRACE - 1, steps[step]) == (*had, True, None)
        for _ in range(100):
            assert await rig.after(2) == (*had, True, Obstacle.NOT_LOADED)
        assert 12 <= len(rig.ran) <= 15
        rig.ignores = False
        assert await rig.after(35) == (*[("AB", "BA"), ("AB", "B"), ("B", "B")][step], True, None)


@pytest.mark.parametrize(
    ("trouble", "expected"),
    [("", ("AB", "BA", None)), ("ignores", ("", "", Obstacle.NOT_LOADED)), ("is_down", ("AB", "BA", None))],
)
async def test_a_single_run_finds_a_program_that_loads_nothing_but_needs_no_running_one(rig, trouble, expected):
    async with rig.agent(command=RELOAD):
        setattr(rig, trouble, True)
        await rig.after(10, rig.rotate)
    async with rig.agent(command=RELOAD, check=CHECK, once=True):
        looking = asyncio.create_task(rig.effects.look_once())
        await settle()
        await rig.clock.advance(GRACE + 2)
        rig.effect = (await looking)["web"]
        roots, path, _, obstacle = await rig.after(0)
    assert (roots, path, obstacle) == expected
    assert rig.report.port_closed == (trouble == "is_down")


async def test_a_single_run_also_checks_a_program_that_has_only_exec_roots(rig):
    async with rig.agent(roots_command=RESTART):
        rig.ignores = True
        await rig.after(10, rig.host.add_root)
    async with rig.agent(roots_command=RESTART, check=CHECK, once=True):
        looking = asyncio.create_task(rig.effects.look_once())
        await settle()
        await rig.clock.advance(GRACE + 2)
        assert (await looking)["web"].obstacle == Obstacle.NOT_LOADED


@pytest.mark.slow
async def test_check_restarts_a_program_only_a_few_times(rig):
    async with rig.agent(command=RELOAD, roots_command=RESTART, check=CHECK):
        rig.ignores, rig.ran = True, []
        assert await rig.after(600, rig.host.add_root) == ("A", "A", True, Obstacle.NOT_LOADED)
    assert [name for _, name in rig.ran] == ["restart"] * 4


async def test_check_takes_a_pending_restart_for_no_failure(rig):
    async with rig.agent(command=RELOAD, roots_command=RESTART, roots_spread=600, roots_offset=200, check=CHECK):
        assert (await rig.after(100, rig.rotate))[3] == Obstacle.RESTART_DUE
        assert await rig.after(100) == ("AB", "BA", True, None)


@pytest.mark.parametrize("names_roots", [True, False])
async def test_check_confirms_files_without_a_command_if_the_program_shows_its_roots(rig, names_roots):
    rig.names_roots = names_roots
    async with rig.agent(check=CHECK):
        assert await rig.after(0) == ("A", "A", False, None)
        assert await rig.after(3, rig.load) == ("A", "A", names_roots, None)


async def test_check_finds_a_program_that_hangs_later_but_not_a_short_restart(rig):
    rig.error = TimeoutError()
    async with rig.agent(command=RELOAD, check=CHECK):
        for seconds, is_down, obstacle in ((24, True, None), (20, False, None), (40, True, Obstacle.CHECK_FAILED)):
            rig.is_down = is_down
            assert await rig.after(seconds) == ("A", "A", True, obstacle)
    assert len(rig.ran) == 1


@pytest.mark.parametrize(
    ("start", "expected"),
    [
        (Rig.load, ("B", "B", True, None)),
        (lambda _: None, ("", "A", True, Obstacle.NOT_LOADED)),
        (lambda rig: vars(rig).update(leaf=None, error=TimeoutError()), ("", "", True, Obstacle.CHECK_FAILED)),
    ],
)
async def test_a_closed_port_is_no_obstacle_and_a_program_that_starts_is_checked(rig, start, expected):
    async with rig.agent(command=RELOAD, check=CHECK):
        rig.is_down = rig.ignores = True
        assert await rig.after(GRACE - 1, rig.rotate) == ("A", "A", True, None)  # it may only restart
        assert await rig.after(2) == ("AB", "BA", False, None)
        for change in (rig.host.shorten, rig.host.renew, rig.host.shorten, rig.host.withdraw):
            await rig.after(GRACE - 2, change)
        assert await rig.after(0) == ("B", "B", False, None)
        assert (rig.report.port_closed, rig.report.unchecked, rig.report.verified) == (True, True, False)
        assert rig.effects.has_failed("web")
        rig.is_down = False
        start(rig)
        assert await rig.after(3) == expected
        assert (rig.report.port_closed, rig.report.verified) == (False, start is Rig.load)


async def test_a_failed_command_blocks_although_the_port_is_closed(rig):
    rig.is_down = True
    async with rig.agent(command=RELOAD, check=CHECK):
        rig.fails = True
        assert await rig.after(60, rig.rotate) == ("A", "A", False, Obstacle.COMMAND_FAILED)
        assert not rig.report.port_closed


class Verifier:
    """A program that names no roots, and keeps the first one. It can be killed while it serves a leaf of that root."""

    def __init__(self, rig):
        self._rig, self._first, self.dies, self.is_dead = rig, rig.host.identities.leaves["web"], False, False

    def restart(self):
        self._first = self._rig.leaf

    def shake(self, _name, chain_pem, _key, **_):
        if self.is_dead:
            return Handshake(error=ConnectionRefusedError("refused"))
        known = [each.chain[0] for each in (self._first, self._rig.leaf)]
        shown = read_all(chain_pem)[0].public_bytes(Encoding.DER)
        self.is_dead = self.dies and shown == known[0]
        error = None if shown in known else ssl.SSLError("unknown CA")
        return Handshake(self._rig.leaf.chain_pem, b"request", error, is_closed=self.is_dead)


async def test_a_program_that_ends_during_a_look_has_refused_nothing(rig):
    program = Verifier(rig)
    rig.shake = program.shake
    async with rig.agent(command=RELOAD, check=CHECK):
        await rig.after(10, rig.rotate, rig.host.shorten)
        assert await rig.after(20, rig.host.withdraw) == ("AB", "B", True, Obstacle.NOT_LOADED)
        program.dies = True
        assert await rig.after(30) == ("B", "B", False, None)
        assert (rig.report.port_closed, rig.report.verified) == (True, False)


async def test_a_former_process_that_names_no_roots_is_found_by_the_stolen_leaf(rig):
    program, orphan, choose = Verifier(rig), Verifier(rig), random.Random(1).choice
    rig.shake, rig.shares_port = program.shake, True
    async with rig.agent(command=RELOAD, check=CHECK):
        await rig.after(10, rig.rotate, rig.host.shorten)
        program.restart()
        rig.shake = lambda *given, **options: choose([program, orphan]).shake(*given, **options)

        assert (await rig.after(120, rig.host.withdraw))[3] == Obstacle.NOT_LOADED
        rig.shake = program.shake
        assert await rig.after(5) == ("B", "B", True, None)


async def test_a_restart_of_the_agent_does_not_repair_a_program_at_a_socket(rig):
    program = Verifier(rig)

    def shake(*arguments, **keywords):
        rig.leaf = rig.host.identities.leaves["web"]
        return program.shake(*arguments, **keywords)

    rig.shake = shake
    async with rig.agent(directory=None, check=CHECK):
        await rig.after(10, rig.rotate, rig.host.shorten)
        await rig.after(20, rig.host.withdraw)
    async with rig.agent(directory=None, check=CHECK):
        assert (await rig.after(60))[3] == Obstacle.NOT_LOADED


@pytest.mark.parametrize("text", ["", "[1]", '[{"leaf": null}]'])
async def test_check_starts_without_damaged_former_identities(rig, text):
    rig.directory.mkdir()
    (file := given_files(Workload("web", directory=rig.directory), None)[0]).write_text(text)
    async with rig.agent(command=RELOAD, check=CHECK):
        assert await rig.after(0) == ("A", "A", True, None)
    assert file.stat().st_mode & 0o077 == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "after", "restarts"),
    [(None, "state", True), (None, "state", False), ("state", "other", False), ("state", None, False)],
)
async def test_another_state_file_does_not_repair_a_program(rig, tmp_path, before, after, restarts):
    rig.shake, settings = Verifier(rig).shake, {"command": RELOAD, "check": CHECK}
    async with rig.agent(state_file=before and tmp_path / before, **settings):
        await rig.after(10, rig.rotate, rig.host.shorten)
        await rig.after(20, rig.host.withdraw)
        if not restarts:
            rig.effects.state_file = after and tmp_path / after
            assert (await rig.after(60, rig.host.renew))[3] == Obstacle.NOT_LOADED
    for _ in range(2):
        async with rig.agent(state_file=after and tmp_path / after, **settings):
            assert (await rig.after(60))[3] == Obstacle.NOT_LOADED
    assert len([*rig.directory.glob("*checked*")]) == (after is None)


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({"command": RELOAD}, True),
        ({"roots_command": RESTART}, True),
        ({"command": RELOAD, "check": CHECK}, False),
        ({"directory": None}, False),
        ({}, True),
    ],
)
async def test_files_without_a_check_are_unchecked(rig, settings, expected):
    async with rig.agent(**settings):
        await rig.after(10, rig.rotate, rig.host.shorten)
        await rig.after(20, rig.host.withdraw)
        assert (rig.report.unchecked, rig.report.verified) == (expected, "check" in settings)


@pytest.mark.parametrize(
    ("secrets", "settings", "expected"),
    [
        (("default", "ROOTCA"), {"directory": None}, True),
        (("default",), {"directory": None}, False),
        (("ROOTCA",), {"directory": None}, False),
        (("default", "ROOTCA"), {"command": RELOAD}, False),
    ],
)
async def test_envoy_verifies_a_service_that_has_no_weaker_consumer(rig, secrets, settings, expected):
    async with rig.agent(**settings):
        streams = [Envoy(rig, name) for name in secrets]
        await rig.after(0)
        assert not rig.report.verified
        await rig.after(0, *(stream.ack for stream in streams))
        assert rig.report.verified == expected
        helper = asyncio.create_task(socket_helper(rig))
        await rig.after(0)
        assert not rig.report.verified
        await rig.after(0, helper.cancel, *(stream.close for stream in streams))


@pytest.mark.parametrize("error", [ConnectionRefusedError(), ConnectionResetError()])
async def test_envoy_does_not_verify_a_program_that_its_check_cannot_see(rig, error):
    rig.error = error
    async with rig.agent(directory=None, check=CHECK):
        streams = [Envoy(rig, name) for name in ("default", "ROOTCA")]
        await rig.after(0)
        assert await rig.after(0, *(stream.ack for stream in streams)) == ("A", "A", False, None)
        assert not rig.report.verified
        await rig.after(0, *(stream.close for stream in streams))


async def socket_helper(rig):
    async for _ in follow(rig.caller(), dict([SECURITY_HEADER]), x509_svids):
        rig.leaf = rig.host.identities.leaves["web"]
        rig.bundle = rig.host.identities.bundle


@pytest.mark.parametrize("check", [None, CHECK])
async def test_only_a_check_verifies_the_program_behind_a_socket_helper(rig, check):
    async with rig.agent(directory=None, check=check):
        helper = asyncio.create_task(socket_helper(rig))
        await rig.after(10, rig.rotate, rig.host.shorten)
        assert await rig.after(10, rig.host.withdraw) == ("B", "B", True, None)
        assert rig.report.verified == bool(check)
        helper.cancel()


async def test_a_check_that_knows_no_former_root_rules_none_out(rig):
    async with rig.agent(command=RELOAD, check=CHECK):
        assert (rig.report.confirmed, rig.report.unchecked) == (True, True)


async def test_a_check_that_sees_no_roots_leaves_them_unchecked(rig):
    rig.names_roots = False
    async with rig.agent(command=RELOAD, check=CHECK):
        await rig.after(10, rig.rotate, rig.host.shorten)
        assert (await rig.after(20, rig.host.withdraw), rig.report.unchecked) == (("B", "B", True, None), True)


@pytest.mark.parametrize("before", ["the same check", "no check", "another state file"])
async def test_without_names_only_a_leaf_of_the_withdrawn_root_checks_a_program(rig, tmp_path, before):
    rig.shake = (program := Verifier(rig)).shake
    state_file = tmp_path / "state" if before == "another state file" else None
    async with rig.agent(command=RELOAD, check=None if before == "no check" else CHECK, state_file=state_file):
        await rig.after(10, rig.rotate, rig.host.shorten)
        await rig.after(20, rig.host.withdraw)
    program.restart()
    async with rig.agent(command=RELOAD, check=CHECK):
        assert (await rig.after(60), rig.report.unchecked) == (("B", "B", True, None), before != "the same check")


async def test_a_bundle_endpoint_is_named(rig):
    async with rig.agent(directory=None, bundle_endpoint=CHECK):
        assert rig.effect.serves_bundle


@asynccontextmanager
async def with_socket(rig, path):
    async with rig.agent(directory=None):
        await rig.sockets.serve(read_settings([], client=ClientSettings(), workloads={"web": {"socket": str(path)}}))
        keeping = asyncio.create_task(rig.sockets.run())
        try:
            yield
        finally:
            keeping.cancel()
            await rig.sockets.serve(None)


async def test_after_a_restart_a_socket_confirms_nothing_until_each_former_stream_is_back(rig, tmp_path):
    async with with_socket(rig, tmp_path / "socket"):
        leaf, roots = Envoy(rig, "default"), Envoy(rig, "ROOTCA")
        await rig.after(0)
        await rig.after(0, leaf.ack, roots.ack)
    await rig.after(0, leaf.close, roots.close, rig.rotate)
    for _ in range(2):  # also if it restarts again before that
        async with with_socket(rig, tmp_path / "socket"):
            assert await rig.after(20) == ("", "", True, Obstacle.LOADING)
    async with with_socket(rig, tmp_path / "socket"):
        leaf = Envoy(rig, "default")
        await rig.after(0)
        assert await rig.after(0, leaf.ack) == ("", "BA", True, None)
        roots = Envoy(rig, "ROOTCA")
        await rig.after(0)
        assert await rig.after(0, roots.ack) == ("AB", "BA", True, None)
        assert await rig.after(0, leaf.close, roots.close) == ("AB", "BA", True, None)
    async with with_socket(rig, tmp_path / "socket"):
        assert await rig.after(0) == ("AB", "BA", True, None)


async def test_a_killed_agent_has_noted_its_clients_and_waits_for_them_only_for_a_while(rig, tmp_path):
    async with with_socket(rig, tmp_path / "first" / "socket"):
        leaf = Envoy(rig, "default")
        await rig.after(CHECK_EVERY)
        shutil.copytree(tmp_path / "first", tmp_path / "second", ignore=shutil.ignore_patterns("socket"))
        leaf.close()
    async with with_socket(rig, tmp_path / "second" / "socket"):
        assert await rig.after(RETURNS_WITHIN - 1) == ("A", "", True, Obstacle.LOADING)
        assert await rig.after(1) == ("A", "A", True, None)
    assert not [*(tmp_path / "second").iterdir()]


@pytest.mark.parametrize("text", ["", "[1]", '[["web", "key"]]', '[["other", "leaf"]]'])
async def test_a_damaged_note_of_clients_is_ignored(rig, tmp_path, text):
    (tmp_path / ".socket.clients").write_text(text)
    async with with_socket(rig, tmp_path / "socket"):
        assert await rig.after(0) == ("A", "A", True, None)
