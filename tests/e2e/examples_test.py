"""Real programs with the files of ``deploy/examples`` admit only the named services, also with new leaves and roots.

All tests share one site, and run at each of its stages. The clients are the commands of the guides.
"""

from __future__ import annotations

import re
import ssl
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
from cryptography import x509

from caserver.host.workload.files import is_applied, roots_change
from caserver.pki.certificates import load_certificate
from tests.testkit.manual import blocks
from tests.testkit.processes.cluster import (
    ACL_SETTINGS,
    MANAGEMENT,
    SLOW_POLL,
    Cluster,
    Node,
    free_ports,
    give_back,
    wait_for,
)
from tests.testkit.programs.applications import (
    MEMBERS,
    SERVICES,
    TO_WRONG_NAME,
    WRONG_NAME,
    Applications,
    Call,
    clients,
    missing,
)
from tests.testkit.programs.examples import Machine, application, run_nginx
from tests.testkit.traffic.callers import (
    ETCD,
    HTTP,
    MQTT,
    POSTGRESQL,
    Callers,
    context_of,
    converse,
    served_leaf,
    shake,
    wait_until_accepted,
)

pytestmark = pytest.mark.skipif(bool(missing()), reason=f"needs {', '.join(missing())}")

PAUSE = 0.2  # seconds between two connections of a client
# Port, dialogue, and a client that is admitted
PROGRAMS = {
    "nginx": (8443, HTTP, "web"),
    "haproxy": (8444, HTTP, "web"),
    "go": (8445, HTTP, "shop"),
    "envoy": (8446, HTTP, "shop"),
    "postgresql": (5432, POSTGRESQL, "web"),
    "mosquitto": (8883, MQTT, "web"),
}
CHECKS = clients()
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
CHANGES = {
    "start": [],
    "renewal": [f"caserver connect ca renew {each}" for each in (*SERVICES, "etcd")],
    "rotation": ["caserver connect ca rotate"],
}


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    settings, ports = {"acl": ACL_SETTINGS, "tls": {"auto": True}}, free_ports(1)
    with Cluster(tmp_path_factory.mktemp("examples"), ["n1"], settings=settings, grows=True) as cluster:
        (node,) = cluster
        node.extra = [f"-https-port={ports[0]}"]
        cluster.start_ready()
        wait_for("the first token", lambda: node.get("/v1/acl/token/self", token=MANAGEMENT).status == 200 or None)
        yield node
    give_back(ports)


@pytest.fixture(scope="module")
def started(server: Node) -> Iterator[Applications]:
    with ExitStack() as stack:
        site = Applications(stack, server)
        settle(site, {})
        yield site
        site.operate("caserver services unset db")


@pytest.fixture(scope="module", params=CHANGES)
def site(request: pytest.FixtureRequest, started: Applications) -> Applications:
    """Make a change while clients connect, and wait until every program uses a new key."""
    if not CHANGES[request.param]:
        return started
    is_rotation, before = request.param == "rotation", leaves(started)
    restarts = [len(each.restarts) + is_rotation for each in started.units]
    exchanges = {
        name: partial(shake, started.host.port(port), started.host.files(client), dialogue)
        for name, (port, dialogue, client) in PROGRAMS.items()
        if not (is_rotation and name == "mosquitto")  # it restarts
    }
    with Callers(exchanges, pause=PAUSE) as callers:
        started.change(*CHANGES[request.param])
        after = settle(started, before)

    assert callers.errors == {name: [] for name in exchanges}
    assert {after[name].issuer != before[name].issuer for name in before} == {is_rotation}
    assert [len(each.restarts) for each in started.units] == restarts
    return started


def leaves(site: Applications) -> dict[str, x509.Certificate]:
    """Return the leaf that each port presents, and those of the clients."""
    host = site.host
    found = {
        name: load_certificate((host.files(name) / "cert.pem").read_text()) for name in ("web", "shop", "intruder")
    }
    for name, (port, dialogue, client) in PROGRAMS.items():
        found[name] = served_leaf(host.port(port), dialogue, context_of(host.files(client)))
    for each in site.members:
        for port, files in ((2379, host.files("web")), (2380, each.files("etcd"))):
            found[f"{each.address}:{port}"] = served_leaf(each.port(port), ETCD, context_of(files), each.address)
    return found


def settle(site: Applications, former: dict[str, x509.Certificate]) -> dict[str, x509.Certificate]:
    """Wait until the agents have run their commands, and no former key is in use. Return the leaves."""
    reloaded = [site.host.files(each) for each in ("web", "shop", "edge", "db", "mqtt")]

    def new_leaves() -> dict[str, x509.Certificate] | None:
        try:
            found = leaves(site)
        except OSError as exc:
            print(repr(exc))  # noqa: T201 - shown if the test fails
            return None
        pending = [
            *(name for name, leaf in former.items() if found[name].public_key() == leaf.public_key()),
            *(each.files for each in site.units if roots_change(each.files)),
            *(each for each in reloaded if not is_applied(each, (each / "current").resolve().name)),
        ]
        print("pending:", *pending)  # noqa: T201
        return None if pending else found

    return wait_for("new leaves in all programs", new_leaves, poll=SLOW_POLL)


def calls(site: Applications, program: str) -> list[Call]:
    """Return the command of the guide for each server of a program."""
    command = CHECKS[program]
    name = re.search(r"(?:host=|https://|-h )([\w.]+)", command)[1]
    if program == "etcd":
        return [Call(command.replace(name, each), each, host) for each, host in zip(MEMBERS, site.members, strict=True)]
    return [Call(command, name, site.host)]


def with_flags(call: Call, flags: str) -> Call:
    return replace(call, command=f"{call.command} {flags}")


@pytest.mark.parametrize("program", CHECKS)
def test_web_gets_in(site: Applications, program: str) -> None:
    for call in calls(site, program):
        done = site.call(call, "web")

        assert (done.returncode, done.stderr) == (0, "")
        assert "/whoami" not in call.command or done.stdout.removeprefix("CN=") == "web.mesh.internal\n"


@pytest.mark.parametrize("program", CHECKS)
def test_the_client_refuses_a_server_with_another_name(site: Applications, program: str) -> None:
    call = with_flags(
        calls(site, program)[0], {"mosquitto": "-d", "etcd": "--debug --command-timeout=1s"}.get(program, "")
    )

    def reason() -> str | None:
        done = site.call(call, "web", WRONG_NAME)
        assert done.returncode != 0
        # etcdctl retries until its timeout. On a busy machine, that may end before the first handshake.
        return done.stdout + done.stderr if program != "etcd" or "handshake" in done.stderr else None

    assert NOT_THIS_NAME[program] in wait_for("a handshake", reason)


def test_nginx_as_a_client_verifies_the_name(site: Applications) -> None:
    converse(site.host.port(9001))
    earlier = site.host.log("nginx")

    with pytest.raises(ConnectionError, match=" 50"):
        converse(site.host.port(TO_WRONG_NAME))
    assert f'certificate does not match "{WRONG_NAME}"' in site.host.log("nginx").removeprefix(earlier)


@pytest.mark.parametrize("program", NOT_ADMITTED)
def test_the_intruder_is_refused_for_its_name(site: Applications, program: str) -> None:
    assert NOT_ADMITTED[program] in site.call(*calls(site, program), "intruder").stderr


def test_the_intruder_receives_no_message(site: Applications) -> None:
    (publish,) = calls(site, "mosquitto")
    site.call(with_flags(publish, "--retain"), "web")
    # The broker sends a retained message before it answers the next request, which -U makes.
    listen = replace(publish, command=publish.command.replace("_pub", "_sub").replace("-m hello", "-d -C 1 -U none"))

    def received() -> str | None:
        printed = site.call(with_flags(listen, "-W 1"), "intruder").stdout
        return printed if "UNSUBACK" in printed or "hello" in printed else None

    assert "hello" in site.call(listen, "web").stdout
    assert "hello" not in wait_for("an answer of the broker", received)


@pytest.mark.parametrize("port", [2379, 2380], ids=["client", "peer"])
def test_every_member_of_etcd_refuses_the_intruder_for_its_name(site: Applications, port: int) -> None:
    def refuses(member: Machine) -> None:
        earlier = member.log("etcd")
        with pytest.raises((ssl.SSLError, ConnectionResetError, BrokenPipeError)):
            served_leaf(member.port(port), ETCD, context_of(site.host.files("intruder")), member.address)
        wait_for("the reason", lambda: ETCD_REFUSES_NAME in member.log("etcd").removeprefix(earlier) or None)

    for member in site.members:
        refuses(member)


def test_the_members_of_etcd_form_one_cluster(site: Applications) -> None:
    first, *others = calls(site, "etcd")
    value = str(load_certificate((site.host.files("web") / "cert.pem").read_text()).serial_number)
    site.call(replace(first, command=first.command.replace("hello", value)), "web")
    reads = [replace(each, command=each.command.replace("put check hello", "get check")) for each in others]

    assert [site.call(each, "web").stdout.split() for each in reads] == [["check", first.machine.adapt(value)]] * 2


@pytest.mark.parametrize("program", ["envoy", "go"])
def test_programs_that_read_spiffe_ids_refuse_the_intruder(site: Applications, program: str) -> None:
    with pytest.raises(OSError):
        shake(site.host.port(PROGRAMS[program][0]), site.host.files("intruder"))


@pytest.mark.parametrize("program", PROGRAMS)
def test_clients_need_a_certificate(started: Applications, program: str) -> None:
    port, dialogue, _ = PROGRAMS[program]
    with pytest.raises(OSError):
        shake(started.host.port(port), None, dialogue)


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
