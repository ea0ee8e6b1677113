"""Every server of ``deploy/examples`` answers real requests through all changes, and refuses a revoked thief.

All cases share one site, which goes through the stages in their order. ``CHECKS`` says what must hold after each stage.
"""

from __future__ import annotations

import ssl
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from caserver.pki.certificates import load_certificate
from tests.testkit.manual import all_compared, blocks, compare, steps
from tests.testkit.processes.cluster import Cluster, wait_for
from tests.testkit.programs.examples import Machine, application, run_nginx
from tests.testkit.programs.new_openssl import needs_new_openssl
from tests.testkit.traffic.callers import ETCD, context_of, converse, served_leaf, shake, wait_until_accepted
from tests.testkit.trials.examples.requests import answered, is_refusal
from tests.testkit.trials.examples.site import (
    GRANTED,
    PASSWORD_LOGIN,
    TO_WRONG_NAME,
    WRONG_NAME,
    Call,
    Site,
    clients,
    missing,
)
from tests.testkit.trials.examples.stages import Stage, Trial
from tests.testkit.trials.examples.table import PYTHON, SERVERS, UNPROTECTED
from tests.testkit.trials.examples.thief import FULL, Way
from tests.testkit.waiting import HANG_LIMIT

pytestmark = [pytest.mark.story, pytest.mark.skipif(bool(missing()), reason=f"needs {', '.join(missing())}")]

# An invalid certificate would end in the handshake, or with nginx's 400.
NOT_ADMITTED = {
    "postgresql": 'certificate authentication failed for user "web"',
    "nginx": "returned error: 403",
    "haproxy": "returned error: 403",
    "mosquitto": "Not authorized",
}
NOT_THIS_NAME = {
    "postgresql": f'does not match host name "{WRONG_NAME}"',
    "nginx": "no alternative certificate subject name matches",
    "haproxy": "no alternative certificate subject name matches",
    "mosquitto": "host name verification failed",
    "etcd": f"certificate is valid for etcd.mesh.internal, not {WRONG_NAME}",
}
ETCD_REFUSES_NAME = "client certificate authentication failed"  # only after it has verified the chain


@pytest.fixture(scope="module")
def trial(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Trial]:
    with ExitStack() as stack:
        site = Site(stack, tmp_path_factory.mktemp("examples"))
        yield Trial(site)
        site.operator.type("caserver services unset db")


def the_application_answers(trial, server):
    assert trial.failures.get(server.name, []) == []
    trial.site.use(server)


def the_thief_got_in_and_is_now_refused(trial, server):
    assert trial.thief_before[server.name] >= FULL
    assert trial.thief_after[server.name] == set()


def no_session_could_outlast_the_roots(trial, server):
    assert trial.thief_before[server.name] - FULL - server.may_resume == set()


def the_trial_notices_a_missing_protection(trial, _):
    assert trial.thief_after[UNPROTECTED.name] == {Way.TICKET_12, Way.SESSION_13}
    for check in (the_thief_got_in_and_is_now_refused, no_session_could_outlast_the_roots):
        with pytest.raises(AssertionError):
            check(trial, UNPROTECTED)


def a_password_works_as_the_guide_says(trial, _):
    site = trial.site
    login = Call(PASSWORD_LOGIN, GRANTED, site.host)
    if trial.stage >= Stage.MLDSA_ROOT:
        assert "could not find digest for NID UNDEF" in site.call(login, "web").stderr
        login = replace(login, command=PASSWORD_LOGIN.replace("host=", "channel_binding=disable host="))

    assert site.call(login, "web").stdout == "person\n"


def the_python_client_gets_an_answer(trial, server):
    site = trial.site
    command = site.python(f"{server.name.replace('uvicorn', 'requests')}/client.py", server, "shop")

    done = subprocess.run(
        command, env=site.host.environ, capture_output=True, text=True, check=False, timeout=HANG_LIMIT
    )

    assert (done.stdout.strip(), done.stderr) == ("hello", "")
    compare(*steps("guides/python.md#check"), done.stdout)
    all_compared("guides/python.md")


def with_flags(call: Call, flags: str) -> Call:
    return replace(call, command=f"{call.command} {flags}")


def web_gets_in(trial, server):
    site = trial.site
    for call in site.calls(server.name):
        done = site.call(call, "web")

        assert (done.returncode, done.stderr) == (0, "")
        assert "/whoami" not in call.command or done.stdout.removeprefix("CN=") == "web.mesh.internal\n"


def the_client_refuses_a_server_with_another_name(trial, server):
    site = trial.site
    call = with_flags(
        site.calls(server.name)[0], {"mosquitto": "-d", "etcd": "--debug --command-timeout=1s"}.get(server.name, "")
    )

    def reason() -> str | None:
        done = site.call(call, "web", WRONG_NAME)
        assert done.returncode != 0
        # etcdctl retries until its timeout. On a busy machine, that may end before the first handshake.
        return done.stdout + done.stderr if server.name != "etcd" or "handshake" in done.stderr else None

    assert NOT_THIS_NAME[server.name] in wait_for("a handshake", reason)


def nginx_as_a_client_verifies_the_name(trial, _):
    site = trial.site
    converse(site.host.port(9001))
    earlier = site.host.log("nginx")

    with pytest.raises(ConnectionError, match=" 50"):
        converse(site.host.port(TO_WRONG_NAME))
    assert f'certificate does not match "{WRONG_NAME}"' in site.host.log("nginx").removeprefix(earlier)


def the_intruder_is_refused_for_its_name(trial, server):
    site = trial.site
    assert NOT_ADMITTED[server.name] in site.call(*site.calls(server.name), "intruder").stderr


def the_intruder_receives_no_message(trial, _):
    site = trial.site
    (publish,) = site.calls("mosquitto")
    site.call(with_flags(publish, "--retain"), "web")
    # The broker sends a retained message before it answers the next request, which -U makes.
    listen = replace(publish, command=publish.command.replace("_pub", "_sub").replace("-m hello", "-d -C 1 -U none"))

    def received() -> str | None:
        printed = site.call(with_flags(listen, "-W 1"), "intruder").stdout
        return printed if "UNSUBACK" in printed or "hello" in printed else None

    assert "hello" in site.call(listen, "web").stdout
    assert "hello" not in wait_for("an answer of the broker", received)


def every_member_of_etcd_refuses_the_intruder_for_its_name(trial, server):
    site = trial.site

    def refuses(member: Machine) -> None:
        earlier = member.log("etcd")
        with pytest.raises((ssl.SSLError, ConnectionResetError, BrokenPipeError)):
            served_leaf(member.port(server.port), ETCD, context_of(site.host.files("intruder")), member.address)
        wait_for("the reason", lambda: ETCD_REFUSES_NAME in member.log("etcd").removeprefix(earlier) or None)

    for member in site.members:
        refuses(member)


def the_members_of_etcd_form_one_cluster(trial, _):
    site = trial.site
    first, *others = site.calls("etcd")
    value = str(load_certificate((site.host.files("web") / "cert.pem").read_text()).serial_number)
    site.call(replace(first, command=first.command.replace("hello", value)), "web")
    reads = [replace(each, command=each.command.replace("put check hello", "get check")) for each in others]

    assert [site.call(each, "web").stdout.split() for each in reads] == [["check", first.machine.adapt(value)]] * 2


def another_spiffe_id_is_refused(trial, server):
    site = trial.site
    earlier = site.host.log(server.name) if server in PYTHON else ""
    with pytest.raises(OSError, check=is_refusal):
        site.send(replace(server, client="intruder"))
    if server in PYTHON:
        logged = site.host.log(server.name).removeprefix(earlier)
        assert "refused a client: web expects shop, but the peer is spiffe://" in logged


def clients_need_a_certificate(trial, server):
    with (
        pytest.raises(OSError, check=is_refusal),
        answered(trial.site.address(server), server.request, context_of(None)),
    ):
        pass


def a_client_cannot_forge_its_name(trial, server):
    headers = ["Name"] if server.name == "haproxy" else ["Subject", "Certificate"]

    answer = trial.site.use(server, " ".join(f"-H X-Client-{header}:forged" for header in headers))

    assert f"{server.client}." in answer
    assert "forged" not in answer


ROUTINE = (Stage.START, Stage.RENEWAL, Stage.ROTATION)
IN_PYTHON = [server.name for server in PYTHON]
# Each check, with its stages and servers
CHECKS = (
    (the_application_answers, Stage, SERVERS),
    (the_thief_got_in_and_is_now_refused, [Stage.REVOCATION], SERVERS),
    (no_session_could_outlast_the_roots, [Stage.REVOCATION], SERVERS),
    (the_trial_notices_a_missing_protection, [Stage.REVOCATION], ["haproxy"]),
    (a_password_works_as_the_guide_says, Stage, ["postgresql"]),
    (the_python_client_gets_an_answer, [Stage.START, Stage.MLDSA_LEAVES], IN_PYTHON),
    (web_gets_in, Stage, clients()),
    (the_client_refuses_a_server_with_another_name, ROUTINE, NOT_THIS_NAME),
    (nginx_as_a_client_verifies_the_name, Stage, ["nginx"]),
    (the_intruder_is_refused_for_its_name, Stage, NOT_ADMITTED),
    (the_intruder_receives_no_message, ROUTINE, ["mosquitto"]),
    (every_member_of_etcd_refuses_the_intruder_for_its_name, ROUTINE, ["etcd", "etcd-peer"]),
    (the_members_of_etcd_form_one_cluster, Stage, ["etcd"]),
    (another_spiffe_id_is_refused, ROUTINE, ["envoy", "go", *IN_PYTHON]),
    (clients_need_a_certificate, [Stage.START], SERVERS),
    (a_client_cannot_forge_its_name, [Stage.START], ["nginx", "nginx-partner", "haproxy"]),
)
CASES = [
    pytest.param(
        stage,
        check,
        server,
        id=f"{stage.name.lower()}-{server.name}-{check.__name__}",
        marks=() if stage.is_classical else needs_new_openssl,
    )
    for stage in Stage
    for check, stages, names in CHECKS
    for server in stage.servers
    if stage in stages and server.name in names
]


@pytest.mark.parametrize(("stage", "check", "server"), CASES)
def test_example(trial, stage, check, server):
    trial.reach(stage)
    check(trial, server)


def test_the_commands_of_the_manual_make_nginx_serve_mutual_tls(tmp_path: Path) -> None:
    (configure,), _ = blocks("guides/services.md#join-the-host")
    (by_hand,) = blocks("reference/workload.md#run-it-by-hand")

    with Cluster(tmp_path, ["n1"], dev=True).start_ready() as (server,):
        address = f"{server.address}:{server.http_port}"
        with application() as port, Machine([address], {"localhost:8500": address, "8080": str(port)}) as machine:
            run_nginx(machine)
            for command in (configure, *by_hand):
                machine.enter(command)
                if command.endswith("&"):  # a script is faster than a reader
                    wait_until_accepted(partial(shake, machine.port(8443), machine.files("web")))
