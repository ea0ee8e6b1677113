import asyncio
import gzip
import json
from collections.abc import Callable
from typing import Any, cast

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from msgspec.structs import replace
from structlog.testing import capture_logs

from caserver import errors
from caserver.common.key_types import CURVES
from caserver.pki.csr import make_csr
from caserver.pki.keys import sec1_pem
from caserver.pki.spiffe import ServiceID
from caserver.server.acl.permissions import Caller
from caserver.server.api import status
from caserver.server.api.call import BlockedQueries, Call
from caserver.server.api.documents.servers import Degradation, Readiness
from caserver.server.api.options import parse, token_of
from caserver.server.api.routes.table import ROUTES
from caserver.server.api.serving.responses import accepts_gzip
from caserver.server.api.serving.server import ApiServer, Listener
from caserver.server.node.leaf_requests import LeafRequests
from caserver.server.operations.ca import LeavesSigned, SignForClients
from caserver.server.operations.request import Answer, Request
from tests.testkit.api.world import CLUSTER_ID, World, closed, parsed, running
from tests.testkit.doubles.fakes import settle
from tests.testkit.keys import private_key

ROOTS = "/v1/connect/ca/roots"
CONFIGURATION = "/v1/connect/ca/configuration"
SIGN = "/v1/connect/ca/sign"
LEAF = "/v1/agent/connect/ca/leaf/"
RENEW_AFTER = "X-Caserver-Renew-After"
KIB = 1024


def csr(service: str = "web", cluster_id: str = CLUSTER_ID) -> str:
    key = ec.derive_private_key(0xC0FFEE, CURVES[256])
    return make_csr(key, ServiceID(f"{cluster_id}.consul", "dc1", service).uri)


async def served_with(world: World, **changes: Any) -> ApiServer:
    """Start another server with a changed view of the same node."""
    server = ApiServer(replace(world.node, **changes), [Listener("127.0.0.1", 0)])
    await server.start()
    return server


class Scripted:
    """Leader with a scripted answer."""

    def __init__(self, outcome: Answer | BaseException) -> None:
        self.outcome = outcome
        self.gate = asyncio.Event()
        self.gate.set()
        self.callers: list[Caller] = []
        self.finished = 0

    async def execute(self, caller: Caller, request: Request[Any]) -> Answer:
        self.callers += request.clients(caller) if isinstance(request, SignForClients) else [caller]
        await self.gate.wait()
        self.finished += 1
        if isinstance(self.outcome, BaseException):
            raise self.outcome
        return self.outcome


async def scripted(world: World, outcome: Answer | BaseException) -> Scripted:
    """Start a server whose leader gives a scripted answer."""
    leader = Scripted(outcome)
    requests = LeafRequests(
        world.log,
        cast("Any", leader),
        overload=world.node.overload,
        clock=world.clock,
        entropy=world.node.entropy,
        datacenter="dc1",
        hold_timeout=1.0,
    )
    await world.server.close()
    world.server = await served_with(world, leader=leader, leaf_requests=requests)
    return leader


# -- the trust bundle


async def test_the_bundle_comes_as_one_pem_file() -> None:
    async with running() as world:
        answered = await world.fetch("GET", f"{ROOTS}?pem=true")
        plain = await world.fetch("GET", f"{ROOTS}?pem=false")

    assert answered.headers["Content-Type"] == "application/pem-certificate-chain"
    assert len(x509.load_pem_x509_certificates(answered.body)) == 1
    assert plain.headers["Content-Type"] == "application/json"


async def test_an_invalid_pem_flag_is_refused() -> None:
    async with running() as world:
        assert (await world.fetch("GET", f"{ROOTS}?pem=yes")).status == 400


async def test_a_rotation_wakes_blocking_queries_on_the_roots() -> None:
    async with running() as world:
        index = (await world.fetch("GET", ROOTS)).headers["X-Consul-Index"]
        waiting = asyncio.ensure_future(world.fetch("GET", f"{ROOTS}?index={index}&wait=60s"))
        change = {"Provider": "consul", "Config": {"PrivateKeyType": "ec", "PrivateKeyBits": 384}}
        put = await world.fetch("PUT", CONFIGURATION, body=json.dumps(change).encode())
        roots = json.loads((await waiting).text)["Roots"]

    assert (put.status, json.loads(put.text)["Effect"]) == (200, "rotate")
    assert sorted(root["PrivateKeyBits"] for root in roots) == [256, 384]
    assert [len(root["IntermediateCerts"] or ()) for root in roots if root["Active"]] == [1]


# -- the configuration


async def test_putting_back_the_shown_configuration_changes_nothing() -> None:
    async with running() as world:
        before = await world.fetch("GET", CONFIGURATION)
        put = await world.fetch("PUT", CONFIGURATION, body=before.body)
        after = await world.fetch("GET", CONFIGURATION)

    assert (put.status, after.body) == (200, before.body)


async def test_a_redacted_private_key_keeps_the_stored_key() -> None:
    key = private_key("ec-256")
    body = {"Provider": "consul", "Config": {"PrivateKey": sec1_pem(key), "LeafCertTTL": "24h"}}
    async with running() as world:
        put = await world.fetch("PUT", CONFIGURATION, body=json.dumps(body).encode())
        shown = await world.fetch("GET", CONFIGURATION)
        index = world.log.state.index
        again = await world.fetch("PUT", CONFIGURATION, body=shown.body)

    assert (put.status, again.status) == (200, 200), again.text
    assert json.loads(shown.text)["Config"]["PrivateKey"] == "<redacted>"
    assert world.log.state.index == index


async def test_a_change_with_an_old_index_is_a_conflict() -> None:
    body = b'{"Provider":"consul","Config":{"LeafCertTTL":"24h"}}'
    async with running() as world:
        stale = await world.fetch("PUT", f"{CONFIGURATION}?cas=99", body=body)
        index = json.loads((await world.fetch("GET", CONFIGURATION)).text)["ModifyIndex"]
        right = await world.fetch("PUT", f"{CONFIGURATION}?cas={index}", body=body)
        odd = await world.fetch("PUT", f"{CONFIGURATION}?cas=x", body=body)

    assert (stale.status, right.status, odd.status) == (409, 200, 400)


async def test_a_retried_write_is_logged_once() -> None:
    body = b'{"Provider":"consul","Config":{"LeafCertTTL":"48h"}}'
    async with running(dev=False, node="n1", leader="n2") as world:
        (lead,) = [view for view in world.log.views if view.node == "n2"]
        lead.fail_next(3)
        with capture_logs() as logs:
            put = await world.fetch("PUT", CONFIGURATION, body=body, advance=10.0)
            again = await world.fetch("PUT", CONFIGURATION, body=body)

    writes = [each for each in logs if each["event"] == "CA configuration write"]
    assert (put.status, again.status, world.hop.sent > 4) == (200, 200, True)
    assert len(writes) == len({each["request_id"] for each in writes}) == 2


async def test_a_change_through_a_follower_is_in_force_there() -> None:
    async with running(dev=False, node="n1", leader="n2") as world:
        put = await world.fetch("PUT", CONFIGURATION, body=b'{"Provider":"consul","Config":{"LeafCertTTL":"48h"}}')
        shown = await world.fetch("GET", CONFIGURATION)

    assert (put.status, json.loads(put.text)["ModifyIndex"]) == (200, json.loads(shown.text)["ModifyIndex"])
    assert json.loads(shown.text)["Config"] == {"LeafCertTTL": "48h"}
    assert world.hop.sent == 2


# -- signing


@pytest.mark.parametrize("node", ["n1", "n2"])
async def test_a_csr_is_signed_and_the_key_stays_with_the_caller(node: str) -> None:
    async with running(dev=False, node=node, leader="n2") as world:
        plain = await world.fetch("PUT", SIGN, body=csr().encode())
        wrapped = await world.fetch("PUT", SIGN, body=json.dumps({"CSR": csr("db")}).encode())

    assert (plain.status, wrapped.status) == (200, 200)
    assert json.loads(plain.text)["Service"] == "web"
    assert json.loads(wrapped.text)["Service"] == "db"
    assert "PrivateKeyPEM" not in plain.text
    leaf = x509.load_pem_x509_certificate(json.loads(plain.text)["CertPEM"].encode())
    assert leaf.public_key() == ec.derive_private_key(0xC0FFEE, CURVES[256]).public_key()


async def test_each_csr_of_a_list_has_its_own_result() -> None:
    foreign = csr("web", "99999999-2222-3333-4444-555555555555")
    async with running() as world:
        answered = await world.fetch(
            "PUT", SIGN, body=json.dumps({"CSRs": [csr("a"), foreign, "junk", csr("b")]}).encode()
        )

    results = json.loads(answered.text)
    assert answered.status == 200
    assert [each.get("Service") for each in results] == ["a", None, None, "b"]
    assert [each.get("Status") for each in results] == [None, 400, 400, None]
    assert list(results[1]) == ["Error", "Status", "Code", "Values"]


@pytest.mark.parametrize("body", [b"", b"junk", b"\xff\xfe", b"{", b'{"CSR":5}', b"[]"])
async def test_an_invalid_csr_is_refused(body: bytes) -> None:
    async with running() as world:
        assert (await world.fetch("PUT", SIGN, body=body)).status == 400


async def test_beyond_the_csr_limit_the_answer_is_429_at_once() -> None:
    async with running(config={"CSRMaxPerSecond": 1}) as world:
        first, second, third = [await world.fetch("GET", f"{LEAF}{service}") for service in "abc"]

    assert (first.status, second.status) == (200, 200)  # the second caller has a share of its own
    assert (third.status, third.text) == (429, "Rate limit reached, try again later")
    assert int(third.headers["Retry-After"]) >= 1


async def test_a_leaf_says_when_to_request_the_next_one_and_a_rotation_makes_it_earlier() -> None:
    life = 72 * 3600
    async with running() as world:
        signed = await world.fetch("PUT", SIGN, body=csr().encode())
        both = await world.fetch("PUT", SIGN, body=json.dumps({"CSRs": [csr(), "junk"]}).encode())
        none = await world.fetch("PUT", SIGN, body=json.dumps({"CSRs": ["junk"]}).encode())
        cached = await world.fetch("GET", f"{LEAF}web")
        body = json.dumps({"Provider": "consul", "Config": {"PrivateKeyBits": 384}}).encode()
        assert (await world.fetch("PUT", CONFIGURATION, body=body, advance=5)).status == 200
        earlier = await world.fetch("GET", f"{LEAF}web")

    for answered in (signed, both, cached):
        assert 0.59 * life < int(answered.headers[RENEW_AFTER]) <= 0.9 * life
        assert "Retry-After" not in answered.headers
    assert RENEW_AFTER not in none.headers
    assert 1 <= int(earlier.headers[RENEW_AFTER]) <= 31


async def test_an_unavailable_provider_has_a_retry_after() -> None:
    async with running() as world:
        await scripted(world, errors.ProviderUnavailable("Vault at https://vault:8200 is sealed"))
        answered = await world.fetch("PUT", SIGN, body=csr().encode())

    assert (answered.status, answered.text) == (503, "Vault at https://vault:8200 is sealed")
    assert int(answered.headers["Retry-After"]) >= 1


async def test_the_leader_gets_the_token_and_address_of_the_caller() -> None:
    async with running() as world:
        leader = await scripted(world, LeavesSigned(()))
        await world.fetch("PUT", SIGN, {"X-Consul-Token": "hush"}, csr().encode())
    caller = leader.callers[0]

    assert caller.token is not None
    assert (caller.token.reveal(), caller.source.rpartition(":")[0]) == ("hush", "n1 127.0.0.1")


# -- Connect disabled


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [("GET", ROOTS, ""), ("GET", f"{LEAF}web", ""), ("PUT", SIGN, "x"), ("PUT", CONFIGURATION, "{}")],
)
async def test_without_connect_the_ca_is_disabled(method: str, path: str, body: str) -> None:
    async with running(enabled=False) as world:
        answered = await world.fetch(method, path, body=body.encode())

    assert (answered.status, answered.text) == (500, "Connect must be enabled in order to use this endpoint")


async def test_without_connect_the_status_is_available() -> None:
    async with running(dev=False, enabled=False, node="n1", leader="n2") as world:
        answered = [
            (await world.fetch("GET", path)).status for path in ("/v1/status/leader", "/v1/operator/raft/configuration")
        ]

    assert answered == [200, 200]


# -- readiness


async def test_readiness_shows_the_reasons() -> None:
    async with running(dev=False) as world:
        await world.server.close()
        world.server = await served_with(
            world, ready=lambda: Readiness(ready=False, degraded=(Degradation("NoLeader", "none"),))
        )
        ready = await world.fetch("GET", "/v1/status/ready")
        live = await world.fetch("GET", "/v1/status/live")

    problems = '"Degraded":[{"Code":"NoLeader","Reason":"none"}]'
    assert (ready.status, ready.text) == (503, f'{{"Ready":false,{problems},"Expiring":[]}}')
    assert (live.status, live.text) == (200, '{"Live":true}')


# -- errors


@pytest.mark.parametrize(
    ("error", "code", "text"),
    [
        (errors.NoLeader(), 500, "No cluster leader"),
        (errors.CommitUnknown("n2 did not answer"), 503, "outcome unknown, read before repeating\nn2 did not answer"),
        (errors.CommitFailed("lost"), 503, "lost"),
        (errors.NotInitialized("soon"), 503, "soon"),
        (errors.PermissionDenied("Permission denied"), 403, "Permission denied"),
        (errors.NotFound("gone"), 404, "gone"),
        (errors.ProviderRefused("no"), 502, "no"),
    ],
)
async def test_an_error_has_its_status_and_its_text(error: errors.CaserverError, code: int, text: str) -> None:
    async with running() as world:
        await scripted(world, error)
        answered = await world.fetch("PUT", CONFIGURATION, body=b"{}")

    assert (answered.status, answered.text) == (code, text)
    assert answered.headers["Content-Type"] == "text/plain; charset=utf-8"


async def test_a_bug_is_a_bare_500_and_a_traceback_in_the_log() -> None:
    async with running() as world:
        await scripted(world, ZeroDivisionError("secret detail"))
        with capture_logs() as logs:
            answered = await world.fetch("PUT", SIGN, body=csr().encode())

    assert (answered.status, answered.text) == (500, "internal error")
    assert [(each["event"], each["path"], each["exc_info"]) for each in logs if each["log_level"] == "error"] == [
        ("request_failed", SIGN, True)
    ]


def test_every_error_class_has_a_status() -> None:
    def classes(root: type[errors.CaserverError]) -> list[type[errors.CaserverError]]:
        return [root, *(each for child in root.__subclasses__() for each in classes(child))]

    for kind in classes(errors.CaserverError):
        error = kind.__new__(kind)  # their constructors differ
        assert 400 <= status.status_of(error) <= 503


# -- HTTP


async def test_paths_are_cleaned_with_their_query_kept() -> None:
    async with running() as world:
        answered = await world.fetch("GET", "//v1/./connect/ca/roots?pem=true&x=%20")
        encoded = await world.fetch("GET", "/v1//agent/connect/ca/leaf/a%20b")
        put = await world.fetch("PUT", "//v1/connect/ca/configuration")
        bare = await world.fetch("GET", "/v1/agent/connect/ca/leaf")
        root = await world.fetch("GET", "/")

    assert (answered.status, answered.headers["Location"]) == (301, "/v1/connect/ca/roots?pem=true&x=%20")
    assert encoded.headers["Location"] == "/v1/agent/connect/ca/leaf/a%20b"
    assert (put.status, put.body) == (301, b"")
    assert bare.headers["Location"] == LEAF
    assert root.headers["Location"] == "ui/"


async def test_a_redirect_escapes_markup() -> None:
    async with running() as world:
        answered = await world.fetch("GET", '//a"><script>?"<b>')

    assert "<script>" not in answered.text
    assert '"<b>' not in answered.text


async def test_a_percent_encoded_path_finds_its_route() -> None:
    async with running() as world:
        assert (await world.fetch("GET", "/v1/connect/ca/%72oots")).status == 200


@pytest.mark.parametrize("target", ["http://elsewhere/v1/status/live", "/v1/status/live?x#y"])
async def test_other_forms_of_a_request_target_are_accepted(target: str) -> None:
    async with running() as world:
        assert (await world.fetch("GET", target)).status == 200


async def test_a_name_that_is_not_utf8_is_refused() -> None:
    async with running() as world:
        assert (await world.fetch("GET", f"{LEAF}%ff%fe")).status == 400


async def test_errors_are_compressed_on_request() -> None:
    async with running() as world:
        answered = await world.fetch("GET", f"{ROOTS}?index=x", {"Accept-Encoding": "deflate, gzip;q=0.5"})

    assert gzip.decompress(answered.body) == b"Invalid index"


@pytest.mark.parametrize("weight", ["q=0", "q=0.0", "q=0.", "Q=0.000"])
async def test_gzip_with_weight_zero_is_not_used(weight: str) -> None:
    async with running() as world:
        answered = await world.fetch("GET", ROOTS, {"Accept-Encoding": f"gzip; {weight}, *"})

    assert "Content-Encoding" not in answered.headers


def test_a_long_weight_that_is_almost_a_number_is_refused_at_once() -> None:
    assert not accepts_gzip("gzip;q=" + "1" * 1_000_000 + "x")  # a pattern that backtracks takes hours


async def until(condition: Callable[[], bool]) -> None:
    """Wait until a condition on the sockets of this process holds."""
    for _ in range(2000):
        if condition():
            return
        await asyncio.sleep(0.001)
    raise AssertionError("it did not happen")


async def raw(world: World, request: bytes) -> bytes:
    reader, writer = await asyncio.open_connection(*world.server.addresses[0])
    writer.write(request)
    try:
        return await asyncio.wait_for(reader.read(), 5)
    finally:
        await closed(writer)


@pytest.mark.parametrize("request_bytes", [b"junk\r\n\r\n", b"GET / HTTP/1.1\r\nBad Header\r\n\r\n"])
async def test_invalid_http_gets_a_bare_400(request_bytes: bytes) -> None:
    async with running() as world:
        answered = parsed(await raw(world, request_bytes))

    assert (answered.status, answered.body, "Server" in answered.headers) == (400, b"", False)


@pytest.mark.parametrize(("path", "limit"), [(CONFIGURATION, 64 * KIB), (SIGN, 1280 * KIB)])
async def test_a_body_over_the_limit_is_413(path: str, limit: int) -> None:
    async with running() as world:
        announced = await world.fetch("PUT", path, body=b"x" * (limit + 1))
        chunk = b"%x\r\n" % (limit + 1) + b"x" * (limit + 1) + b"\r\n0\r\n\r\n"
        head = f"PUT {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n"
        chunked = parsed(await raw(world, head.encode() + chunk))
        within_limit = await world.fetch("PUT", path, body=b"x" * limit)

    assert (announced.status, chunked.status, within_limit.status) == (413, 413, 400)
    assert announced.text == f"the request body is larger than {limit // KIB} KiB"


async def test_a_compressed_request_body_is_not_decompressed() -> None:
    async with running() as world:
        bomb = gzip.compress(b" " * (64 * KIB * 100))
        answered = await world.fetch("PUT", CONFIGURATION, {"Content-Encoding": "gzip"}, bomb)

    assert answered.status == 400


async def test_a_client_that_expects_100_continue_gets_it() -> None:
    async with running() as world:
        reader, writer = await asyncio.open_connection(*world.server.addresses[0])
        body = csr().encode()
        writer.write(
            f"PUT {SIGN} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nExpect: 100-continue\r\n"
            f"Content-Length: {len(body)}\r\n\r\n".encode()
        )
        leave = await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), 5)
        writer.write(body)
        answered = parsed(await asyncio.wait_for(reader.read(), 5))
        await closed(writer)

    assert leave == b"HTTP/1.1 100 Continue\r\n\r\n"
    assert answered.status == 200


async def test_a_slow_body_is_refused() -> None:
    async with running() as world:
        reader, writer = await asyncio.open_connection(*world.server.addresses[0])
        writer.write(f"PUT {SIGN} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 10\r\n\r\n12345".encode())
        await writer.drain()
        for _ in range(100):
            await asyncio.sleep(0.001)
            await world.clock.advance(1.0)
        head = await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), 5)
        await closed(writer)

    assert head.startswith(b"HTTP/1.1 408 ")


async def test_requests_follow_each_other_on_one_connection() -> None:
    async with running(dev=False) as world:
        both = await raw(
            world,
            b"GET /v1/status/live HTTP/1.1\r\nHost: x\r\n\r\nGET /v1/status/live HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n",
        )

    assert both.count(b'{"Live":true}') == 2


async def test_a_write_continues_when_its_client_disconnects() -> None:
    async with running() as world:
        leader = await scripted(world, LeavesSigned(()))
        leader.gate.clear()
        _, writer = await asyncio.open_connection(*world.server.addresses[0])
        body = csr().encode()
        writer.write(f"PUT {SIGN} HTTP/1.1\r\nHost: x\r\nContent-Length: {len(body)}\r\n\r\n".encode() + body)
        await until(lambda: bool(leader.callers))
        await closed(writer)
        await asyncio.sleep(0.01)
        leader.gate.set()
        await settle()

    assert leader.finished == 1


async def test_a_blocking_query_ends_when_its_client_disconnects() -> None:
    async with running() as world:
        index = (await world.fetch("GET", ROOTS)).headers["X-Consul-Index"]
        _, writer = await asyncio.open_connection(*world.server.addresses[0])
        writer.write(f"GET {ROOTS}?index={index} HTTP/1.1\r\nHost: x\r\n\r\n".encode())
        blocked = world.node.blocked
        await until(lambda: bool(blocked._tasks))
        await closed(writer)
        await until(lambda: not blocked._tasks)


async def test_closing_the_server_ends_blocking_queries() -> None:
    async with running() as world:
        index = (await world.fetch("GET", ROOTS)).headers["X-Consul-Index"]
        waiting = asyncio.ensure_future(raw(world, f"GET {ROOTS}?index={index} HTTP/1.1\r\nHost: x\r\n\r\n".encode()))
        await until(lambda: bool(world.node.blocked._tasks))
        await asyncio.wait_for(world.server.close(), 2)

        assert await waiting == b""


async def test_a_closing_server_answers_a_request_that_is_still_arriving() -> None:
    async with running() as world:
        reader, writer = await asyncio.open_connection(*world.server.addresses[0])
        body = b"no request"
        writer.write(f"PUT {SIGN} HTTP/1.1\r\nHost: x\r\nContent-Length: {len(body)}\r\n".encode())
        writer.write(b"Expect: 100-continue\r\n\r\n")
        assert (await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 100")
        closing = asyncio.ensure_future(world.server.close())
        await settle()
        assert not closing.done()
        writer.write(body)
        answer = await reader.read()
        await closing
        writer.close()

    assert answer.startswith(b"HTTP/1.1 400")
    assert b"Connection: close" in answer


async def test_too_many_blocking_queries_are_refused() -> None:
    async with running() as world:
        await world.server.close()
        world.server = await served_with(world, blocked=BlockedQueries(limit=0))
        answered = await world.fetch("GET", f"{ROOTS}?index=1000")

    assert answered.status == 503


async def test_too_many_connections_of_one_client_are_refused() -> None:
    async with running(dev=False) as world:
        server = ApiServer(world.node, [Listener("127.0.0.1", 0)], connections_per_client=1)
        await server.start()
        await world.server.close()
        world.server = server
        reader, first = await asyncio.open_connection(*server.addresses[0])
        first.write(b"GET /v1/status/live HTTP/1.1\r\nHost: x\r\n\r\n")
        await reader.readuntil(b"\r\n\r\n")
        refused = await raw(world, b"GET /v1/status/live HTTP/1.1\r\nHost: x\r\n\r\n")
        await closed(first)
        for _ in range(1000):
            answered = await raw(world, b"GET /v1/status/live HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
            if b" 200 OK" in answered:
                break

    assert refused.startswith(b"HTTP/1.1 503 ")
    assert b" 200 OK" in answered


async def test_an_address_in_use_is_reported() -> None:
    async with running() as world:
        host, port = world.server.addresses[0]
        with pytest.raises(OSError, match="address already in use"):
            await ApiServer(world.node, [Listener("127.0.0.1", 0), Listener(host, port)]).start()


def test_every_route_is_unique_and_has_a_summary() -> None:
    assert all(
        route.summary and route.path.startswith(("/v1/", "/ui/", "/openapi.json", "/.well-known/")) for route in ROUTES
    )
    assert len({(route.method, route.path) for route in ROUTES}) == len(ROUTES)


def test_no_repr_contains_a_token() -> None:
    call = Call(options=parse("token=hush&pretty", {}, token_of("token=hush", {})), remote="x")

    assert "hush" not in repr(call)
