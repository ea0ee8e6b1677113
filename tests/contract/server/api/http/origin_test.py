import json
from collections.abc import Mapping
from ipaddress import ip_network

import pytest

from caserver.errors import Misdirected, PermissionDenied
from caserver.server.api.http.origin import Hosts, Restrictions
from caserver.server.api.routes.table import ROUTES
from caserver.server.api.serving.server import ApiServer, Listener
from tests.testkit.api.acl_world import MASTER, guarded
from tests.testkit.api.world import World, running

HOSTS = Hosts({"ca1", "ca2.example.org."}, trusted={"ca.example.com", "*.mesh.example"})
CONFIGURATION = "/v1/connect/ca/configuration"
LEAF = "/v1/agent/connect/ca/leaf/web"
BROWSER = {"Accept-Language": "en", "Sec-Fetch-Mode": "cors"}
NODE = {"Accept-Language": "*", "Sec-Fetch-Mode": "cors"}


def refusal(method: str, headers: Mapping[str, str]) -> type[Exception] | None:
    try:
        HOSTS.check(method, {name.lower(): value for name, value in headers.items()})
    except (Misdirected, PermissionDenied) as exc:
        return type(exc)
    return None


@pytest.mark.parametrize(
    "host",
    [
        "127.0.0.1:8500",
        "10.1.2.3",
        "[::1]:8500",
        "[2001:db8::1]",
        "localhost:8500",
        "ca1",
        "CA1:8500",
        "ca2.example.org",
        "ca.example.com.:443",
        "a.mesh.example",
    ],
)
def test_a_browser_may_use_known_names(host: str) -> None:
    assert refusal("GET", {"Host": host, **BROWSER}) is None


@pytest.mark.parametrize(
    "host", ["", "evil.example", "ca1.evil.example", "a.b.mesh.example", "mesh.example", "127.0.0.1.evil.example:8500"]
)
@pytest.mark.parametrize("mark", ["Origin", "Sec-Fetch-Site", "Sec-Fetch-Mode", "Sec-Fetch-Dest", "Accept-Language"])
def test_a_browser_with_an_unknown_name_is_refused(host: str, mark: str) -> None:
    assert refusal("GET", {"Host": host, mark: "x"}) is Misdirected


@pytest.mark.parametrize("headers", [{"User-Agent": "Go-http-client/1.1"}, NODE])
def test_a_program_may_use_any_name(headers: dict[str, str]) -> None:
    assert refusal("PUT", {"Host": "ca.service.consul:8500", **headers}) is None


@pytest.mark.parametrize("headers", [{"Accept-Language": "*"}, {**NODE, "Sec-Fetch-Site": "same-origin"}])
def test_a_page_cannot_pass_for_node(headers: dict[str, str]) -> None:
    assert refusal("GET", {"Host": "evil.example", **headers}) is Misdirected


@pytest.mark.parametrize(
    ("host", "site", "refused"),
    [
        ("upstream", {"Sec-Fetch-Site": "same-origin"}, None),
        ("127.0.0.1:8500", {"Sec-Fetch-Site": "same-origin"}, None),
        ("upstream", {"Sec-Fetch-Site": "cross-site"}, PermissionDenied),
        ("upstream", {}, Misdirected),
        ("127.0.0.1:8500", {}, PermissionDenied),
    ],
)
def test_if_a_proxy_replaces_the_host_the_browser_must_confirm_the_origin(
    host: str, site: dict[str, str], refused: type[Exception] | None
) -> None:
    assert refusal("PUT", {"Host": host, "Origin": "https://proxy.example", **site}) is refused


@pytest.mark.parametrize(
    ("headers", "refused"),
    [
        ({"Origin": "http://127.0.0.1:8500"}, False),
        ({"Origin": "http://127.0.0.1:8500", "Sec-Fetch-Site": "same-origin"}, False),
        ({"Sec-Fetch-Site": "none"}, False),
        ({"Origin": "https://ca.example.com", "Sec-Fetch-Site": "same-site"}, False),  # listed by the operator
        ({"Origin": "https://a.mesh.example:8443"}, False),
        ({"Origin": "http://evil.example"}, True),
        ({"Origin": "http://127.0.0.1:3000"}, True),
        ({"Origin": "http://localhost:8500"}, True),
        ({"Origin": "null"}, True),
        ({"Origin": ""}, True),
        ({"Origin": "http://127.0.0.1:8500", "Sec-Fetch-Site": "cross-site"}, True),
        ({"Sec-Fetch-Site": "cross-site"}, True),
        ({"Sec-Fetch-Site": "same-site"}, True),
    ],
)
def test_only_a_page_of_this_origin_may_write(headers: dict[str, str], refused: bool) -> None:
    headers = {"Host": "127.0.0.1:8500", **headers}

    assert refusal("PUT", headers) is (PermissionDenied if refused else None)
    assert refusal("GET", headers) is None


def test_the_routes_with_secrets_and_changes_are_known() -> None:
    asking = {"/v1/agent/connect/authorize", "/v1/connect/ca/grants", "/v1/connect/ca/bundles"}  # reads with a body
    changing = {route.path for route in ROUTES if route.method != "GET"} - asking

    acls = {route.path for route in ROUTES if route.path.startswith("/v1/acl/")}

    assert acls
    assert {route.path for route in ROUTES if route.protected} == changing | acls | {
        "/v1/connect/ca/configuration",
        "/v1/connect/ca/sign",
        "/v1/agent/connect/ca/leaf/",
        "/v1/status/https-ca",  # no secret, but nobody must fetch a CA over plain HTTP
    }


@pytest.mark.parametrize("path", ["/v1/agent/connect/ca/leaf/web", "/v1/snapshot", "/v1/acl/token/self"])
async def test_no_cache_stores_an_answer_with_secrets(path: str) -> None:
    async with guarded() as world:
        await restricted(world, Restrictions(headers=(("cache-control", "public"),)))
        secret = await world.fetch("GET", path, {"X-Consul-Token": MASTER})
        other = await world.fetch("GET", "/v1/status/live")

    assert (secret.status, secret.headers["Cache-Control"]) == (200, "no-store")
    assert other.headers["Cache-Control"] == "public"


async def test_refused_browsers_get_421_and_403() -> None:
    async with running() as world:
        misled = await world.fetch("GET", LEAF, {"Host": "evil.example:8500", **BROWSER})
        foreign = await world.fetch("PUT", CONFIGURATION, {"Origin": "http://evil.example"}, b"{}")
        index = world.log.state.index
        change = json.dumps({"Provider": "consul", "Config": {"LeafCertTTL": "24h"}}).encode()
        host, port = world.server.addresses[0]
        own = await world.fetch("PUT", CONFIGURATION, {"Origin": f"http://{host}:{port}"}, change)

    assert (misled.status, foreign.status, own.status) == (421, 403, 200)
    assert "allowed_hosts" in misled.text
    assert world.log.state.index > index


# -- restrictions of the operator


async def restricted(world: World, restrictions: Restrictions) -> None:
    await world.server.close()
    world.server = ApiServer(world.node, [Listener("127.0.0.1", 0)], restrictions=restrictions)
    await world.server.start()


async def test_a_blocked_path_is_blocked_in_every_spelling() -> None:
    async with running() as world:
        await restricted(world, Restrictions(blocked=("/v1/agent/connect/",)))
        refused = [
            await world.fetch("GET", path)
            for path in (LEAF, "/v1/agent/connect/ca/%72oots", "/v1/agent/connect/ca/leaf/a%20b")
        ]
        options = await world.fetch("OPTIONS", LEAF)
        served = await world.fetch("GET", "/v1/connect/ca/roots")

    assert [(each.status, each.text.splitlines()[0]) for each in (*refused, options)] == [
        (403, "Endpoint is blocked by agent configuration")
    ] * 4
    assert served.status == 200


@pytest.mark.parametrize(("network", "status"), [("127.0.0.0/8", 400), ("10.0.0.0/8", 403), ("::/0", 403)])
async def test_writes_are_accepted_only_from_allowed_networks(network: str, status: int) -> None:
    async with running() as world:
        await restricted(world, Restrictions(write_from=(ip_network(network),)))
        written = await world.fetch("PUT", CONFIGURATION, body=b"x")
        read = await world.fetch("GET", CONFIGURATION)

    assert (written.status, read.status) == (status, 200)
    assert status != 403 or written.text.splitlines()[0] == "Access is restricted"


@pytest.mark.parametrize(
    ("client", "words"),
    [("::ffff:192.0.2.1", "192.0.2.1/32"), ("fe80::1%eth0", "fe80::1/128"), ("", "Unix socket")],
)
def test_a_refused_write_names_what_would_allow_it(client: str, words: str) -> None:
    found = Restrictions(write_from=(ip_network("10.0.0.0/8"),)).of_write("PUT", client)

    assert found is not None
    assert words in found.error("n1").detail


async def test_every_answer_of_a_route_has_the_configured_headers() -> None:
    async with running() as world:
        await restricted(world, Restrictions(headers=(("X-Site", "a"),)))
        answers = [await world.fetch(method, path) for method, path in (("GET", LEAF), ("PUT", LEAF), ("GET", "/nope"))]

    assert [each.headers.get("X-Site") for each in answers] == ["a", "a", None]
