"""A SPIFFE ID in place of the name of a service."""

from __future__ import annotations

import json
from urllib.parse import quote

import pytest

from caserver.cli import main
from caserver.cli.frame.flags import Kind
from caserver.cli.frame.verbs import VERBS
from caserver.client.client import ClientSettings
from caserver.errors import InvalidConfig
from caserver.host.workload.settings import read_settings
from tests.testkit.api.world import running
from tests.testkit.builders.mesh import DATACENTER, TRUST_DOMAIN
from tests.testkit.client.feeds import feeding, leaves
from tests.testkit.doubles.fake_ca import FakeCA
from tests.testkit.doubles.fakes import ManualClock
from tests.testkit.doubles.scripted import scripted_server
from tests.testkit.processes.cluster import wait_for

WEB = "spiffe://us.test/ns/default/dc/dc1/svc/web"
COMMANDS = (
    "connect ca leaf {}",
    "connect ca jwt -audience=db {}",
    "connect ca deny {}",
    "connect ca renew {}",
    "connect ca service set -ttl=15m {}",
    "connect ca revoke -service={}",
    "connect ca partner set -service=db,{} a.test",
    "acl join-token create -service={},db",
)


@pytest.fixture(scope="module")
def server():
    with scripted_server() as found:
        found.headers["X-Caserver-Datacenter"] = "dc1"
        found.answers("refused", 403)
        yield found


def requests(server, command, service):
    """Run a command, and return what it asks apart from the roots."""
    server.asked.clear()
    server.first[:] = [(json.dumps({"TrustDomain": "us.test"}), 200)] if ":/" in service else []
    server.first += [("{}", 200)] if "revoke" in command else []  # for the cluster level
    assert main(command.format(service).split(), {"CONSUL_HTTP_ADDR": server.address}) == 1
    return [(each.target, each.body) for each in server.asked if each.target != "/v1/connect/ca/roots"]


@pytest.mark.parametrize("command", COMMANDS)
def test_an_id_of_this_cluster_does_what_the_name_does(server, command):
    by_name = requests(server, command, "web")

    assert "web" in str(by_name)
    assert requests(server, command, WEB) == requests(server, command, WEB.replace("us.test", "US.test")) == by_name


def test_the_id_of_a_token_keeps_its_datacenter(server):
    command = "acl token create -service-identity={}"

    assert requests(server, command, WEB) == requests(server, command, "web:dc1") != []


@pytest.mark.parametrize(
    ("given", "message"),
    [
        (WEB.replace("us.test", "eu.test"), 'belongs to another trust domain: this cluster has "us.test"'),
        (WEB.replace("dc1", "dc2"), 'belongs to another datacenter: this cluster has "dc1"'),
        (WEB.replace("default", "team"), "is not the SPIFFE ID of a service"),
        ("spiffe://us.test/ns/default/sa/web", "is not the SPIFFE ID of a service"),
        ("spiffe://us.test/agent/client/dc/dc1/id/web", "is not the SPIFFE ID of a service"),
        ("spiffe://us.test", "is not the SPIFFE ID of a service"),
        ("..", '".." is not a name'),
    ],
)
def test_any_other_id_changes_nothing(server, given, message, capsys):
    for command in COMMANDS:
        assert requests(server, command, given) == []
        assert message in capsys.readouterr().err


def test_every_service_of_a_command_is_declared_as_one():
    flags = [flag for each in VERBS.values() for _, group in each.flags for flag in group]

    assert {flag.kind for flag in flags if flag.name == "service"} == {Kind.SERVICE}
    assert {each.arguments for each in VERBS.values() if "<service>" in each.usage} == {Kind.SERVICE}


async def test_the_api_asks_for_the_name_and_never_redirects():
    paths = ("PUT /v1/connect/ca/service/", "GET /v1/agent/connect/ca/leaf/", "PUT /v1/connect/ca/revoke?service=")
    async with running() as world:
        for method, path in map(str.split, paths):
            for name in (WEB, "a//b", "/web", "../roots"):
                body = {"body": b"{}"} if "service/" in path else {}
                answer = await world.fetch(method, path + quote(name, safe=""), **body)
                assert (answer.status, "give the name of the service" in answer.text) == (400, name == WEB), answer.text


def settings(*services, **flags):
    blocks = {each: {"directory": f"/run/{number}"} for number, each in enumerate(services)}
    return read_settings([], client=ClientSettings(), flags=flags, workloads=blocks)


def test_an_id_in_the_settings_does_not_let_the_host_move_to_another_ca():
    found = settings(WEB)

    assert (found.workloads[0].service, found.workloads[0].spiffe_id, found.trust_domain) == ("web", WEB, "")


@pytest.mark.parametrize(
    ("services", "flags", "message"),
    [
        ([WEB, "web"], {}, '"web" has another block'),
        ([WEB], {"trust_domain": "eu.test"}, 'trust_domain is "eu.test"'),
        (["spiffe://us.test/web"], {}, "is not the SPIFFE ID of a service"),
    ],
)
def test_the_settings_refuse_an_id_that_cannot_be_right(services, flags, message):
    with pytest.raises(InvalidConfig, match=message):
        settings(*services, **flags)


def test_a_feed_orders_only_ids_of_its_servers():
    ours = f"spiffe://{TRUST_DOMAIN}/ns/default/dc/{DATACENTER}/svc/web"
    others = f"spiffe://eu.test/ns/default/dc/{DATACENTER}/svc/db", f"spiffe://{TRUST_DOMAIN}/ns/default/dc/far/svc/api"

    with feeding(FakeCA(ManualClock()), ours, *others) as feed:
        assert {name: each.spiffe_id for name, each in leaves(feed, "web").leaves.items()} == {"web": ours}
        wait_for("both refusals", lambda: (feed.problem("db") and feed.problem("api")) or None)
        assert "another trust domain" in feed.problem("db")
        assert "another datacenter" in feed.problem("api")


def test_a_stored_leaf_does_not_hide_a_wrong_id():
    ca = FakeCA(ManualClock())
    with feeding(ca, "web") as feed:
        before = leaves(feed, "web")

    with feeding(ca, WEB, start_with=before) as feed:
        assert "another trust domain" in wait_for("the refusal", lambda: feed.problem("web") or None)
