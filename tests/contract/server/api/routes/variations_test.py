"""Check every endpoint against rules that Consul's recordings show for only one: methods, paths, options, encodings."""

from __future__ import annotations

import asyncio
import gzip
import io
import json
from collections.abc import AsyncIterator, Mapping
from contextlib import suppress

import pytest
import pytest_asyncio

from caserver.server.api.routes.table import ROUTES
from caserver.server.api.serving.routing import EXACT, SUBTREES, PathRoutes
from caserver.server.api.serving.server import ApiServer, Listener
from caserver.server.node.archive import read_meta
from tests.contract.consul.differences import NO_ROUTE
from tests.testkit.api.world import Response, World, closed, parsed, running

CONFIGURATION = "/v1/connect/ca/configuration"
ROOTS = "/v1/connect/ca/roots"
AGENT_ROOTS = "/v1/agent/connect/ca/roots"
LEAF = "/v1/agent/connect/ca/leaf/web"
METHODS = ("GET", "PUT", "POST", "DELETE", "PATCH", "HEAD", "TRACE")
JSON = "application/json"
ALWAYS_INDENTED = {"/v1/agent/metrics"}
BLOCKING = (ROOTS, AGENT_ROOTS, LEAF)
# One path of each route that answers JSON to GET.
READ = tuple(
    route.path + {"/v1/agent/connect/ca/leaf/": "web", "/v1/health/node/": "n1"}.get(route.path, "")
    for route in ROUTES
    if route.method == "GET" and not route.path.startswith(("/v1/snapshot", "/v1/acl", "/ui/", "/.well-known/openid"))
    if route.path != "/v1/connect/ca/revocation"  # not found before the first revocation
)


@pytest_asyncio.fixture(params=[False, True], ids=["server", "dev"])
async def world(request: pytest.FixtureRequest) -> AsyncIterator[World]:
    async with running(dev=request.param) as found:
        yield found


@pytest_asyncio.fixture
async def server() -> AsyncIterator[World]:
    async with running(dev=False) as found:
        yield found


@pytest.mark.quick(cases=6)
@pytest.mark.parametrize("endpoint", [*EXACT.values(), *SUBTREES.values()], ids=lambda endpoint: endpoint.path)
async def test_unsupported_methods_are_refused(server: World, endpoint: PathRoutes) -> None:
    allow = ",".join(("OPTIONS", *(each for each in endpoint.methods if each != "OPTIONS")))
    path = endpoint.path + ("x" if endpoint in SUBTREES.values() else "")
    if path != "/v1/status/ready":
        offered = await server.fetch("OPTIONS", path)
        assert (offered.status, offered.body, offered.headers["Allow"]) == (200, b"", allow)
        assert "Content-Type" not in offered.headers

    for method in METHODS:
        if method in endpoint.methods:
            continue
        answered = await server.fetch(method, path)
        text = f"method {method} not allowed"
        assert answered.status == 405
        assert answered.headers["Allow"] == allow
        assert answered.headers["Vary"] == "Accept-Encoding"
        assert answered.headers["Content-Type"] == "text/plain; charset=utf-8"
        assert answered.headers["Content-Length"] == str(len(text))
        assert answered.text == ("" if method == "HEAD" else text)


@pytest.mark.parametrize("path", ["/v1/status/live", "/v1/status/ready", "/ui/", "/ui/none"])
async def test_probes_and_the_page_answer_head_like_get(server: World, path: str) -> None:
    got, head = await server.fetch("GET", path), await server.fetch("HEAD", path)

    assert (head.status, head.headers, head.body) == (got.status, got.headers, b"")


@pytest.mark.parametrize("path", [ROOTS, LEAF, CONFIGURATION])
async def test_only_the_default_partition_exists(server: World, path: str) -> None:
    method = "PUT" if path == CONFIGURATION else "GET"
    by_parameter = await server.fetch(method, f"{path}?partition=other")
    by_header = await server.fetch(method, path, {"X-Consul-Partition": "other"})

    for each in (by_parameter, by_header):
        assert (each.status, each.text) == (400, 'Invalid partition "other": there are no partitions; leave it out')
    assert (await server.fetch("GET", f"{path}?partition=default")).status == 200
    assert (await server.fetch("PUT", "/v1/connect/ca/rotate?plan&partition=default")).status == 200


@pytest.mark.quick(cases=4)
@pytest.mark.parametrize("path", EXACT)
async def test_only_the_exact_path_has_a_route(server: World, path: str) -> None:
    for other in (path + "/", path.upper(), path + "x", path + "%20", path + ";a", path[:-1]):
        if other in EXACT or any(f"{other}/".startswith(each.path) for each in SUBTREES.values()):
            continue
        answered = await server.fetch("GET", other)
        assert (answered.status, answered.text) == (404, NO_ROUTE), other
        assert answered.headers["Content-Type"] == "text/plain; charset=utf-8"
        assert not {"Vary", "X-Consul-Index", "Allow"} & set(answered.headers)
    for other in ("/" + path, path.replace("/v1/", "/v1//"), "/x/.." + path, "/." + path):
        moved = await server.fetch("GET", other + "?stale&pretty")
        if other != path:  # not every path has a "/v1/" to double
            assert (moved.status, moved.headers["Location"]) == (301, path + "?stale&pretty")
            assert moved.text == f'<a href="{path}?stale&amp;pretty">Moved Permanently</a>.\n\n'
            assert moved.headers["Content-Type"] == "text/html; charset=utf-8"
            assert "Vary" not in moved.headers


@pytest.mark.parametrize(
    "endpoint",
    [each for each in SUBTREES.values() if each.path.rstrip("/") not in EXACT],
    ids=lambda endpoint: endpoint.path,
)
async def test_a_subtree_without_its_slash_is_redirected(server: World, endpoint: PathRoutes) -> None:
    moved = await server.fetch("GET", endpoint.path.rstrip("/") + "?a=b")

    location = "ui/" if endpoint.path == "/ui/" else endpoint.path  # the page also works below the path of a proxy
    assert (moved.status, moved.headers["Location"]) == (301, location + "?a=b")


@pytest.mark.quick(cases=5)
@pytest.mark.parametrize("path", READ)
async def test_json_is_indented_on_request(world: World, path: str) -> None:
    for query in ("", "?pretty", "?pretty=false", "?pretty=1", "?foo=bar&pretty"):
        answered = await world.fetch("GET", path + query)
        assert (answered.status, answered.headers["Content-Type"]) == (200, JSON), answered.text
        indented = world.node.settings().dev or "pretty" in query or path in ALWAYS_INDENTED
        found = json.loads(answered.text)
        assert answered.text == (
            json.dumps(found, indent=4, ensure_ascii=False) + "\n"
            if indented
            else json.dumps(found, separators=(",", ":"), ensure_ascii=False)
        ).replace("<", "\\u003c").replace(">", "\\u003e").replace("&", "\\u0026")


ENCODINGS = {
    "gzip": True,
    "GZIP": True,
    "deflate, gzip;q=0.5": True,
    "gzip;q=1.0, *;q=0": True,
    "br": False,
    "*": False,
    "identity": False,
    "gzip;q=0": False,
    "gzip;q=0.0": False,
    "xgzip": False,
    "": False,
    "gzip ; q=0.2": True,
    "gzip;q=0, gzip": True,
    "gzip, gzip;q=0": False,
    "gzip;q=x": False,
    "gzip;q=-1": False,
    "gzip;level=9;q=0.00": False,
}


@pytest.mark.quick(cases=4)
@pytest.mark.parametrize("path", [*READ, ROOTS + "?index=x", "/v1/nope"])
async def test_a_body_is_compressed_for_clients_that_accept_gzip(server: World, path: str) -> None:
    for accepted, compressed in ENCODINGS.items():
        answered = await server.fetch("GET", path, {"Accept-Encoding": accepted})
        known = answered.status != 404

        assert ("Content-Encoding" in answered.headers) is (compressed and known), accepted
        assert ("Vary" in answered.headers) is known
        assert int(answered.headers["Content-Length"]) == len(answered.body)
        if compressed and known:
            assert gzip.decompress(answered.body)


FAULTS = {
    "index=abc": "Invalid index",
    "index=-1": "Invalid index",
    "wait=xyz": "Invalid wait time",
    "wait=10": "Invalid wait time",
    "stale&consistent": "Cannot specify ?stale with ?consistent, conflicting semantics.",
    "max_stale=bad": 'Invalid max_stale value "bad"',
}


@pytest.mark.quick(cases=5)
@pytest.mark.parametrize("path", READ)
async def test_invalid_options_are_refused_on_every_path(server: World, path: str) -> None:
    for query, text in FAULTS.items():
        answered = await server.fetch("GET", f"{path}?{query}")
        assert (answered.status, answered.text) == (400, text)
        assert not {"X-Consul-Index", "X-Cache"} & set(answered.headers)
    answered = await server.fetch("GET", path, {"Cache-Control": "max-age=x"})
    assert (answered.status, answered.text) == (400, "Invalid Cache-Control header.")


async def test_a_write_ignores_the_options_of_reads(server: World) -> None:
    body = b'{"Provider":"consul","Config":{"LeafCertTTL":"48h"}}'
    for query in FAULTS:
        answered = await server.fetch("PUT", f"{CONFIGURATION}?{query}", {"Cache-Control": "max-age=x"}, body=body)
        assert answered.status == 200
    assert (await server.fetch("PUT", CONFIGURATION + "?dc=nope", body=body)).text == "No path to datacenter"
    assert (await server.fetch("PUT", CONFIGURATION + "?a=%zz", body=body)).status == 400


@pytest.mark.quick(cases=6)
@pytest.mark.parametrize("path", READ)
async def test_an_unknown_datacenter_is_refused(server: World, path: str) -> None:
    checks_datacenter = not path.startswith(("/v1/agent/", "/v1/status/live", "/v1/status/ready", "/openapi.json"))
    if checks_datacenter or "/ca/" in path:
        answered = await server.fetch("GET", path + "?dc=nope")
        assert (answered.status, answered.text) == (400, "No path to datacenter")


@pytest.mark.parametrize("escape", ["%00", "%09", "%0d%0aX:y", "%7f", "%C2%A0", "%E2%80%AE", "%zz", "%2", "%"])
async def test_a_path_with_unprintable_characters_is_refused(server: World, escape: str) -> None:
    for path in ("/v1/nope/", ROOTS, "//v1/acl/policy/name/"):
        answered = await server.fetch("GET", path + escape)
        assert (answered.status, answered.body) == (400, b"")
        assert not {"Content-Type", "Vary", "X-Consul-Index", "Location"} & set(answered.headers)
    assert (await server.fetch("GET", LEAF + escape)).status == 400


@pytest.mark.parametrize("node", ["n1", "n2"], ids=["leader", "follower"])
@pytest.mark.parametrize("path", BLOCKING)
async def test_every_node_blocks_until_the_index_is_passed(node: str, path: str) -> None:
    async with running(dev=False, node=node, leader="n1") as world:
        first = await world.fetch("GET", path)
        index = int(first.headers["X-Consul-Index"])
        for known, waits in ((0, False), (index - 1, False), (index, True), (index + 1000, True)):
            before = world.clock.monotonic()
            answered = await world.fetch("GET", f"{path}?index={known}&wait=2s", advance=5.0 if waits else 0.0)
            waited = world.clock.monotonic() - before
            assert answered.status == 200
            assert answered.headers["X-Consul-Index"] == str(index)
            assert answered.body == first.body
            assert (2.0 <= waited <= 2.75) if waits else waited == 0  # virtual time moves in quarters


@pytest.mark.quick(cases=6)
@pytest.mark.parametrize(
    "query", ["", "?stale", "?consistent", "?stale&max_stale=1h", "?dc=dc1", "?near=_agent&filter=x"]
)
@pytest.mark.parametrize("node", ["n1", "n2"], ids=["leader", "follower"])
async def test_every_consistency_mode_returns_the_same_body(node: str, query: str) -> None:
    async with running(dev=False, node=node, leader="n1") as world:
        plain: Mapping[str, Response] = {path: await world.fetch("GET", path) for path in (ROOTS, CONFIGURATION)}
        for path, expected in plain.items():
            answered = await world.fetch("GET", path + query)
            assert (answered.status, answered.body) == (200, expected.body)
            assert set(answered.headers) == set(expected.headers)


async def exchanged(world: World, sent: bytes, count: int = 1) -> list[Response]:
    """Send bytes on one connection and return ``count`` answers."""
    reader, writer = await asyncio.open_connection(*world.server.addresses[0])
    try:
        writer.write(sent)
        found = []
        async with asyncio.timeout(20):
            for _ in range(count):
                answered = parsed(await reader.readuntil(b"\r\n\r\n"))
                answered.body = await reader.readexactly(int(answered.headers.get("Content-Length", 0)))
                found.append(answered)
        return found
    finally:
        await closed(writer)


async def test_pipelined_requests_are_answered_in_order(server: World) -> None:
    line = "GET {} HTTP/1.1\r\nhost: localhost\r\n\r\n"
    paths = (ROOTS, "/v1/nope", LEAF, "/v1/status/leader", CONFIGURATION + "?index=x")
    answers = await exchanged(server, "".join(map(line.format, paths)).encode(), len(paths))

    assert [each.status for each in answers] == [200, 404, 200, 200, 400]
    assert json.loads(answers[2].text)["Service"] == "web"


async def test_an_http_1_0_client_gets_no_chunks(server: World) -> None:
    (closing,) = await exchanged(server, f"GET {ROOTS} HTTP/1.0\r\n\r\n".encode())
    (kept,) = await exchanged(server, f"GET {ROOTS} HTTP/1.0\r\nConnection: keep-alive\r\n\r\n".encode())

    assert closing.status == kept.status == 200
    assert closing.body == kept.body
    assert "Transfer-Encoding" not in closing.headers
    assert kept.headers["Connection"].lower() == "keep-alive"


async def test_an_http_1_0_client_gets_a_snapshot_with_content_length(server: World) -> None:
    (answered,) = await exchanged(server, b"GET /v1/snapshot HTTP/1.0\r\n\r\n")

    assert answered.status == 200
    assert "Transfer-Encoding" not in answered.headers
    assert read_meta(io.BytesIO(answered.body)).index == int(answered.headers["X-Consul-Index"])


@pytest.mark.parametrize("framing", ["length", "chunks", "expect", "form", "lower"])
async def test_every_framing_of_a_body_is_accepted(server: World, framing: str) -> None:
    body = b'{"Provider":"consul","Config":{"LeafCertTTL":"48h"}}'
    chunks = b"".join(b"%x\r\n%s\r\n" % (len(part), part) for part in (body[:7], body[7:8], body[8:])) + b"0\r\n\r\n"
    length = b"Content-Length: %d\r\n" % len(body)
    lines, content = {
        "length": (length, body),
        "chunks": (b"Transfer-Encoding: chunked\r\n", chunks),
        "expect": (length + b"Expect: 100-continue\r\n", body),
        "form": (length + b"Content-Type: application/x-www-form-urlencoded\r\n", body),
        "lower": (length.lower() + b"x-consul-token: abc\r\n", body),
    }[framing]
    head = f"PUT {CONFIGURATION} HTTP/1.1\r\nHost: localhost\r\n".encode()
    answers = await exchanged(server, head + lines + b"\r\n" + content, 2 if framing == "expect" else 1)

    assert [each.status for each in answers][-1:] == [200]
    shown = await server.fetch("GET", CONFIGURATION)
    assert json.loads(shown.text)["Config"] == {"LeafCertTTL": "48h"}


async def test_the_body_of_a_read_is_ignored(server: World) -> None:
    head = f"GET {ROOTS} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 5\r\n\r\n".encode()
    answers = await exchanged(server, head + b"xxxxx" + head + b"yyyyy", 2)

    assert [each.status for each in answers] == [200, 200]


@pytest.mark.parametrize(
    "first_bytes",
    [b"", b"G", b"GET /v1/status/live HTTP/1.1\r\nHost: x\r\n"],
    ids=["nothing", "one-byte", "unfinished-head"],
)
async def test_an_unfinished_head_times_out(server: World, first_bytes: bytes) -> None:
    short_timeout = ApiServer(server.node, [Listener("127.0.0.1", 0)], idle_deadline=0.2)
    await short_timeout.start()
    try:
        reader, writer = await asyncio.open_connection(*short_timeout.addresses[0])
        writer.write(first_bytes)
        ended = asyncio.ensure_future(reader.read())
        async with asyncio.timeout(20):
            while not ended.done():
                writer.write(
                    b"X: y\r\n" if len(first_bytes) > 1 else b""
                )  # slowly, so that the connection is never idle
                await asyncio.wait((ended,), timeout=0.02)
        with suppress(ConnectionError):  # a reset, if the client was still sending
            assert await ended == b""
        await closed(writer)
    finally:
        await short_timeout.close()
