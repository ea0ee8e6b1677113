"""``check`` accuses no healthy program, and excuses no broken one."""

import asyncio
import errno
import itertools
import random
import socket
import ssl

import msgspec
import pytest
from msgspec.structs import replace
from structlog.testing import capture_logs

from caserver.client.effect import Doubt
from caserver.client.probe import Handshake
from caserver.common.net.tls_errors import GreetsFirst
from caserver.common.text.fields import Secret
from caserver.host.workload.check import GRACE
from caserver.host.workload.given import Given, given_files
from caserver.pki.effect_report import Obstacle
from tests.testkit.builders import mesh
from tests.testkit.builders.certificate_request import asking_for
from tests.testkit.doubles.fakes import settle
from tests.testkit.doubles.identities import Host
from tests.testkit.host.effect_rig import CHECK, RELOAD, RESTART, Rig

NAMES = ("*.shop.test", "api.example.test", "web.mesh.internal")
ASKED = ["api.example.test", "web.mesh.internal", "caserver-check.shop.test", None]
OTHER_PROTOCOLS = [GreetsFirst(), ssl.SSLError("wrong version number"), ssl.SSLEOFError(), ConnectionResetError()]
END = "-----END CERTIFICATE-----\n"
OTHER_ADDRESS = ("127.0.0.1", 3306)


@pytest.fixture
def rig(tmp_path):
    made = Rig(tmp_path / "web")
    made.host = Host("web", dns_names=NAMES)
    return made


def other_certificate():
    return Handshake(Host("db").identities.leaves["db"].chain_pem)


def serve_only(rig, names, default):
    """Let the program show its leaf only for these names. Return a list that gets each name that is asked for."""
    asked = []

    def shake(name, *_, **__):
        asked.append(name)
        return Rig.shake(rig) if name in names else default

    rig.shake = shake
    return asked


@pytest.mark.quick(cases=4)
@pytest.mark.parametrize("name", ASKED[1:])
@pytest.mark.parametrize("refusal", [None, ssl.SSLError("unrecognized name"), ConnectionResetError()])
async def test_the_leaf_is_found_under_any_of_its_names_and_that_name_is_kept(rig, name, refusal):
    asked = serve_only(rig, [name], Handshake(error=refusal) if refusal else other_certificate())
    async with rig.agent(command=RELOAD, check=CHECK):
        asked.clear()
        assert await rig.after(60) == ("A", "A", True, None)
    assert ({*asked}, len(rig.ran), rig.report.verified) == ({name}, 1, True)


async def test_an_outdated_leaf_is_not_excused_by_the_present_one_under_another_name(rig):
    serve_only(rig, ["web.mesh.internal"], Handshake(rig.host.identities.leaves["web"].chain_pem))
    async with rig.agent(command=RELOAD, check=CHECK):
        with capture_logs() as logs:
            assert (await rig.after(20, rig.host.renew))[3] == Obstacle.NOT_LOADED
    assert [line["asked_for"] for line in logs if "outdated" in line] == ["api.example.test"]


async def test_a_site_without_client_certificates_does_not_hide_the_roots_of_another_site(rig):
    rig.shake = lambda name, *_, **__: Rig.shake(rig) if name == ASKED[1] else replace(Rig.shake(rig), request=b"")
    async with rig.agent(command=RELOAD, check=CHECK):
        rig.ignores = True
        await rig.after(2, rig.rotate)
        await rig.after(20, rig.load)  # so the first site has shown an outdated leaf for a moment
        assert (await rig.after(20, rig.host.withdraw))[3] == Obstacle.NOT_LOADED


@pytest.mark.parametrize("error", [None, TimeoutError()])
async def test_the_search_for_client_certificates_is_made_once_and_accuses_nobody(rig, error):
    rig.names_roots = False
    outdated = Handshake(rig.host.identities.leaves["web"].chain_pem)
    asked = serve_only(rig, ASKED[:1], Handshake(error=error) if error else outdated)
    async with rig.agent(command=RELOAD, check=CHECK):
        assert await rig.after(20, rig.host.renew) == ("A", "A", True, None)
        asked.clear()
        await rig.after(60)
    assert {*asked} == {ASKED[0]}


async def test_one_timeout_does_not_hide_the_site_with_client_certificates(rig):
    failures = [Handshake(error=TimeoutError())]

    def shake(name, *_, **__):
        if name != ASKED[1]:
            return replace(Rig.shake(rig), request=b"")
        return failures.pop() if failures else Rig.shake(rig)

    rig.shake = shake
    async with rig.agent(command=RELOAD, check=CHECK):
        await rig.after(60)
        assert rig.report.verified


async def test_another_certificate_under_all_names_is_a_failure_that_lists_them(rig):
    serve_only(rig, [], other_certificate())
    with capture_logs() as logs:
        async with rig.agent(command=RELOAD, check=CHECK):
            assert rig.effect.obstacle == Obstacle.NOT_LOADED
    assert [line["asked_for"] for line in logs if "presents" in line] == [", ".join([*ASKED[:-1], "(no name)"])]


@pytest.mark.parametrize("is_own", [False, True])
async def test_only_a_leaf_of_the_service_that_the_agent_does_not_know_may_be_that_of_another_replica(rig, is_own):
    shown = (rig.host if is_own else Host("web")).identities.leaves["web"].chain_pem
    async with rig.agent(command=RELOAD, check=CHECK):
        serve_only(rig, [], Handshake(shown))
        with capture_logs() as logs:
            assert (await rig.after(20, rig.host.renew))[3] == Obstacle.NOT_LOADED

    assert ["another replica" in line["remedy"] for line in logs if "outdated" in line] == [not is_own]


async def test_a_program_that_presents_only_the_leaf_is_told_to_take_the_whole_file(rig):
    rig.host.add_root()
    rig.shake = lambda *_, **__: Handshake(rig.host.identities.leaves["web"].chain_pem.partition(END)[0] + END)
    with capture_logs() as logs:
        async with rig.agent(command=RELOAD, check=CHECK):
            await rig.after(20, rig.host.renew)

    assert {"whole file" in line["remedy"] for line in logs if "outdated" in line} == {True}


async def test_a_program_that_should_reload_by_itself_is_told_so(rig):
    shown = rig.host.identities.leaves["web"].chain_pem
    async with rig.agent(self_reload=True, check=CHECK):
        serve_only(rig, [], Handshake(shown))
        with capture_logs() as logs:
            await rig.after(200, rig.host.renew)

    assert ["self_reload is set" in line["remedy"] for line in logs if "outdated" in line] == [True]


async def test_the_leaf_of_another_service_is_named_and_causes_only_a_few_reloads(rig):
    serve_only(rig, [], other_certificate())
    with capture_logs() as logs:
        async with rig.agent(command=RELOAD, check=CHECK):
            assert (await rig.after(1200))[3] == Obstacle.NOT_LOADED
            serve_only(rig, ASKED, None)
            assert await rig.after(5) == ("A", "A", True, None)
    (line,) = [line for line in logs if "presents" in line]
    assert (line["presents"].rpartition("/")[2], line["check"], len(rig.ran)) == ("db", "127.0.0.1:8443", 4)
    assert "correct check" in line["remedy"]


async def test_reloads_for_another_service_leave_the_restarts_for_the_roots(rig):
    async with rig.agent(command=RELOAD, roots_command=RESTART, check=CHECK):
        serve_only(rig, [], other_certificate())
        rig.ignores = True
        assert (await rig.after(1200, rig.rotate))[3] == Obstacle.NOT_LOADED

        rig.ignores = False
        rig.load(roots=False)
        serve_only(rig, ASKED, None)

        assert (await rig.after(3600))[3] is None


@pytest.mark.parametrize("error", OTHER_PROTOCOLS)
async def test_another_protocol_is_unverified_and_causes_no_reload(rig, error):
    rig.is_down = True
    rig.error = error
    async with rig.agent(command=RELOAD, check=CHECK):
        assert await rig.after(1, rig.rotate) == ("AB", "BA", False, None)
        assert await rig.after(60) == ("AB", "BA", False, None)
        assert (rig.report.other_protocol, rig.report.unchecked, len(rig.ran)) == (True, True, 2)
        assert (rig.report.verified, rig.report.port_closed, rig.effects.has_failed("web")) == (False, False, False)
        rig.is_down = False
        assert await rig.after(60) == ("AB", "BA", True, None)
        assert (rig.report.other_protocol, rig.report.verified) == (False, True)


@pytest.mark.slow
async def test_a_program_that_greets_is_seldom_disturbed(rig):
    asked = serve_only(rig, [], Handshake(error=GreetsFirst()))
    async with rig.agent(command=RELOAD, check=CHECK):
        await rig.after(600)
        assert len(asked) < 10
        for _ in range(2):
            await rig.after(700, rig.host.renew)
    assert len(asked) <= 10  # MariaDB blocks a host after 100 aborted connections in a row


@pytest.mark.slow
@pytest.mark.parametrize(("error", "seconds"), [(ConnectionRefusedError(), 3), (ConnectionResetError(), 300)])
async def test_a_program_that_starts_late_is_soon_verified_also_behind_a_tcp_proxy(rig, error, seconds):
    rig.is_down = True
    rig.error = error
    async with rig.agent(command=RELOAD, check=CHECK):
        await rig.after(900)
        rig.is_down = False
        await rig.after(seconds)
        assert rig.report.verified


async def test_another_protocol_does_not_delay_the_report_of_a_timeout(rig):
    serve_only(rig, [], Handshake(error=ConnectionResetError()))
    async with rig.agent(command=RELOAD, check=CHECK):
        serve_only(rig, [], Handshake(error=TimeoutError()))
        assert (await rig.after(GRACE + 0.9, rig.host.renew))[3] == Obstacle.CHECK_FAILED


async def test_a_failed_command_blocks_although_the_protocol_is_another(rig):
    serve_only(rig, [], Handshake(error=GreetsFirst()))
    async with rig.agent(command=RELOAD, check=CHECK):
        rig.fails = True
        assert await rig.after(20, rig.rotate) == ("A", "A", False, Obstacle.COMMAND_FAILED)
        assert not rig.report.other_protocol


@pytest.mark.parametrize("error", [TimeoutError(), socket.gaierror(), OSError(errno.EHOSTUNREACH, "no route")])
async def test_no_answer_is_a_failure_from_the_start(rig, error):
    serve_only(rig, [], Handshake(error=error))
    async with rig.agent(command=RELOAD, check=CHECK):
        assert rig.effect.obstacle == Obstacle.CHECK_FAILED


@pytest.mark.parametrize("error", OTHER_PROTOCOLS)
async def test_a_handshake_that_has_worked_at_an_address_must_work_there_after_restarts(rig, error):
    rig.error = error
    async with rig.agent(command=RELOAD, check=CHECK):
        rig.is_down = True
        assert (await rig.after(40))[3] == Obstacle.CHECK_FAILED
    for address in (CHECK, OTHER_ADDRESS, CHECK):
        async with rig.agent(command=RELOAD, check=address):
            assert rig.effect.obstacle == (Obstacle.CHECK_FAILED if address == CHECK else None)


async def test_a_reload_with_other_settings_keeps_where_handshakes_have_worked(rig, tmp_path):
    rig.error = ConnectionResetError()
    async with rig.agent(command=RELOAD, check=CHECK, state_file=tmp_path / "state"):
        rig.is_down = True
        rig.effects.state_file = tmp_path / "other"
        assert (await rig.after(20, rig.host.renew))[3] == Obstacle.CHECK_FAILED
        rig.delivery.workloads = (replace(rig.workload, check=OTHER_ADDRESS),)
        assert await rig.after(20, rig.host.renew) == ("A", "A", False, None)


async def test_the_file_has_the_form_of_release_0_4_0_which_knows_no_handshakes(rig):
    async with rig.agent(command=RELOAD, check=CHECK):
        (file,) = given_files(rig.workload, None)
    released = msgspec.json.decode(file.read_bytes(), type=list[Given], dec_hook=lambda _, key: Secret(key))
    file.write_bytes(msgspec.json.encode(released, enc_hook=Secret.reveal))
    serve_only(rig, [], Handshake(error=GreetsFirst()))
    async with rig.agent(command=RELOAD, check=CHECK):
        assert (rig.effect.obstacle, rig.report.other_protocol) == (None, True)


async def test_a_single_run_reports_another_protocol(rig):
    async with rig.agent(command=RELOAD):
        serve_only(rig, [], Handshake(error=ConnectionResetError()))
    async with rig.agent(command=RELOAD, check=CHECK, once=True):
        looking = asyncio.create_task(rig.effects.look_once())
        await settle()
        await rig.clock.advance(GRACE + 2)
        effect = (await looking)["web"]
    assert (effect.obstacle, effect.proof.doubt) == (None, Doubt.OTHER_PROTOCOL)


def ask_for_another_ca(rig):
    """Like nginx, the program refuses no client in the handshake."""
    request = asking_for(mesh.root("ec-256", name="HTTPS CA"))
    rig.shake = lambda *_, **__: replace(Rig.shake(rig), request=request)


@pytest.mark.parametrize("was_verified", [False, True])
async def test_a_program_that_asks_only_for_other_cas_is_logged_once_and_never_confirmed(rig, was_verified):
    if not was_verified:
        ask_for_another_ca(rig)
    with capture_logs() as logs:
        async with rig.agent(command=RELOAD, check=CHECK):
            ask_for_another_ca(rig)
            assert (await rig.after(40), rig.report.verified) == (("A", "A", False, None), False)
            assert (await rig.after(70, rig.rotate), len(rig.ran)) == (("AB", "BA", False, None), 2)
            assert rig.report.other_cas
            del rig.shake
            assert (await rig.after(40), rig.report.verified) == (("AB", "BA", True, None), True)
            assert not rig.report.other_cas
    (line,) = [line for line in logs if line["log_level"] == "warning"]
    assert ("CN=HTTPS CA" in line["client_cas"], "roots.pem" in line["remedy"]) == (True, True)


@pytest.mark.parametrize("seed", range(3))
async def test_a_former_process_that_shares_the_port_is_never_taken_for_loaded(rig, seed):
    choose, obstacles = random.Random(seed).choice, set()
    async with rig.agent(command=RELOAD, check=CHECK):
        orphan, rig.shares_port = Rig.shake(rig), True
        rig.shake = lambda *_, **__: choose([orphan, Rig.shake(rig)])
        with capture_logs() as logs:
            await rig.after(20, rig.rotate)
            for _ in range(300):
                obstacles.add((await rig.after(3))[3])
        del rig.shake

        assert await rig.after(5) == ("AB", "BA", True, None)
    assert obstacles == {Obstacle.NOT_LOADED}
    assert ["ss -ltnp" in line["remedy"] for line in logs if "share the port" in line["event"]] == [True]


@pytest.mark.parametrize(("shares_port", "handshakes"), [(False, 1), (True, 9)])
async def test_only_a_shared_port_gets_further_handshakes(rig, shares_port, handshakes):
    rig.shares_port = shares_port
    asked = serve_only(rig, ASKED, None)
    async with rig.agent(command=RELOAD, check=CHECK):
        asked.clear()
        await rig.after(5, rig.host.renew)

    assert len(asked) == handshakes


async def test_a_program_that_trusts_a_withdrawn_root_without_naming_it_has_not_loaded_its_files(rig):
    async with rig.agent(command=RELOAD, check=CHECK):
        rig.further_roots = rig.bundle.roots
        await rig.after(10, rig.rotate, rig.host.shorten)
        with capture_logs() as logs:
            assert (await rig.after(20, rig.host.withdraw))[3] == Obstacle.NOT_LOADED
        rig.further_roots = ()

        assert (await rig.after(5), rig.report.verified) == (("B", "B", True, None), True)
    assert ["ssl_trusted_certificate" in line["remedy"] for line in logs if "admits" in line["event"]] == [True]


@pytest.mark.parametrize("status", [None, 200])
async def test_a_program_that_shows_no_refusal_is_not_verified_after_a_withdrawal(rig, status):
    rig.http_status = lambda *_: status
    async with rig.agent(command=RELOAD, check=CHECK):
        await rig.after(10, rig.rotate, rig.host.shorten)
        assert rig.report.verified

        assert await rig.after(100, rig.host.withdraw) == ("B", "B", True, None)
        assert not rig.report.verified


@pytest.mark.parametrize("command", [(), RELOAD])
async def test_the_log_says_when_nothing_reloads_a_program(rig, command):
    async with rig.agent(command=command, check=CHECK):
        rig.load()
        await rig.after(40)
        rig.ignores = True
        with capture_logs() as logs:
            assert (await rig.after(20, rig.host.renew))[3] == Obstacle.NOT_LOADED

    assert ["set exec" in line["remedy"] for line in logs if "outdated" in line] == [not command]


@pytest.mark.parametrize(("timeouts", "requests", "is_verified"), [(1, 4, True), (100, 4, False)])
async def test_a_request_without_an_answer_is_repeated_a_few_times(rig, timeouts, requests, is_verified):
    asked = []

    def http_status(*request):
        asked.append(request)
        return Rig.http_status(rig, *request) if len(asked) > timeouts else None

    rig.http_status = http_status
    async with rig.agent(command=RELOAD, check=CHECK):
        await rig.after(10, rig.rotate, rig.host.shorten)
        await rig.after(600, rig.host.withdraw)

    assert (len(asked), rig.report.verified) == (requests, is_verified)


@pytest.mark.parametrize("step", ["rotation", "late leaf", "withdrawal"])
async def test_a_change_of_the_roots_finds_a_former_process_with_an_inherited_socket(rig, step):
    async with rig.agent(command=RELOAD, check=CHECK):
        if step == "withdrawal":
            await rig.after(10, rig.rotate, rig.host.shorten)
        elif step == "late leaf":
            await rig.after(10, rig.host.add_root)
        orphan, turns = Rig.shake(rig), itertools.count(1)
        rig.shake = lambda *_, **__: Rig.shake(rig) if next(turns) % 4 else orphan

        change = {"rotation": rig.rotate, "late leaf": rig.host.renew, "withdrawal": rig.host.withdraw}[step]
        assert (await rig.after(20, change))[3] == Obstacle.NOT_LOADED


async def test_each_change_of_the_roots_is_sampled_once(rig):
    asked = serve_only(rig, ASKED, None)
    async with rig.agent(command=RELOAD, check=CHECK):
        await rig.after(10, rig.rotate)
        asked.clear()
        await rig.after(5, rig.host.renew)

    assert len(asked) == 1
