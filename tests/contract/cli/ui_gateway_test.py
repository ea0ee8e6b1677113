"""Each guard of the local port of ``caserver ui``, with a stand-in for the servers."""

from __future__ import annotations

import asyncio
import re
import threading
from collections.abc import AsyncIterator
from email.message import Message
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import aiohttp
import pytest

from caserver.cli.page.ui_gateway import BODY_MAX, FORWARDED_MAX, LINK_LIFETIME, ROUTES, SECRET_HEADER, Gateway
from caserver.client import Answer, ConnectionFailed, UnexpectedResponse
from caserver.common.environment import SystemEntropy
from tests.testkit.doubles.fakes import ManualClock

STATUS, PLAN = "/v1/connect/ca/status", "/v1/connect/ca/plan"
UI = Path(__file__).resolve().parents[3] / "caserver" / "server" / "ui"


class Rig:
    """A gateway, the servers behind it, and a client of its port."""

    def __init__(self, http: aiohttp.ClientSession) -> None:
        self.http, self.clock = http, ManualClock()
        self.calls, self.failure, self.may_answer = [], None, threading.Event()
        self.may_answer.set()
        self.gateway = Gateway(
            self,
            SimpleNamespace(call=partial(self.call, is_patient=True)),
            self.clock,
            SystemEntropy(),
            lambda: None,
            verdict=partial(self.call, "GET", STATUS),
        )
        self.secret = ""

    def call(self, method, path, **given):
        self.calls.append((method, path, given))
        self.may_answer.wait()
        if self.failure:
            raise self.failure
        headers = Message()
        for name, value in {"X-Consul-Index": "7", "Access-Control-Allow-Origin": "*", "Set-Cookie": "a=b"}.items():
            headers[name] = value
        return Answer(headers, b"{}")

    @property
    def origin(self):
        return f"http://127.0.0.1:{self.gateway.port}"

    async def send(self, method, path, secret=None, headers=(), data=None):
        sent = {SECRET_HEADER: self.secret if secret is None else secret, **dict(headers)}
        async with self.http.request(method, self.origin + path, headers=sent, data=data) as response:
            response.said = await response.text()
        assert not [name for name in response.headers if name.lower().startswith(("access-control", "set-cookie"))]
        return response

    def code(self):
        return self.gateway.new_link().partition("#link=")[2]


@pytest.fixture
async def rig() -> AsyncIterator[Rig]:
    async with aiohttp.ClientSession() as http, (found := Rig(http)).gateway.listening():
        found.secret = (await found.send("POST", "/session", found.code())).said
        yield found
        found.may_answer.set()


async def test_a_blocking_query_is_passed_on_with_its_index(rig):
    answer = await rig.send("GET", f"{STATUS}?stale&index=6&wait=30s", headers={"X-Consul-Token": "other"})

    assert (answer.status, answer.headers["X-Consul-Index"]) == (200, "7")
    query = {"stale": "", "index": "6", "wait": "30s"}
    assert rig.calls == [("GET", STATUS, {"query": query, "body": None, "idempotency_key": ""})]


async def test_a_change_keeps_its_key_and_is_not_cut_short_like_a_read(rig):
    assert (await rig.send("PUT", PLAN, headers={"Idempotency-Key": "k"}, data=b"{}")).ok

    assert rig.calls == [("PUT", PLAN, {"query": {}, "body": b"{}", "idempotency_key": "k", "is_patient": True})]


def test_only_loopback_has_the_port(rig):
    rows = (line.split() for line in Path("/proc/net/tcp").read_text().splitlines())
    listening = [row[1] for row in rows if row[1].endswith(f":{rig.gateway.port:04X}") and row[3] == "0A"]

    assert f"0100007F:{rig.gateway.port:04X}" in listening
    assert f"00000000:{rig.gateway.port:04X}" not in listening


async def test_a_link_works_once_and_a_wrong_code_does_not_spoil_it(rig):
    code = rig.code()
    tries = ["", "0" * 40, "é", rig.secret, code, code, ""]

    assert [(await rig.send("POST", "/session", each)).status for each in tries] == [401] * 4 + [200, 401, 401]


async def test_a_link_expires_and_a_new_link_ends_the_former_one(rig):
    former, code = rig.code(), rig.code()
    assert (await rig.send("POST", "/session", former)).status == 401
    await rig.clock.advance(LINK_LIFETIME)

    assert (await rig.send("POST", "/session", code)).status == 401
    assert (await rig.send("GET", STATUS)).status == 200


async def test_without_the_secret_no_server_is_called(rig):
    for method, path in [*ROUTES, ("GET", "/session")]:
        for wrong in ("", rig.secret[:-1], rig.code()):
            assert (await rig.send(method, path, wrong)).status == 401

    assert not rig.calls


async def test_another_name_for_the_port_gets_nothing(rig):
    for host in (f"rebound.example:{rig.gateway.port}", f"localhost:{rig.gateway.port}", "127.0.0.1"):
        for path in (STATUS, "/ui/"):
            assert (await rig.send("GET", path, headers={"Host": host})).status == 421

    assert not rig.calls


async def test_another_origin_is_refused_even_with_the_secret(rig):
    foreign = [{"Origin": each} for each in ("https://other.example", "http://127.0.0.1:1", "null")]
    foreign += [{"Sec-Fetch-Site": each} for each in ("cross-site", "same-site", "none")]
    for headers in foreign:
        assert (await rig.send("PUT", PLAN, headers=headers)).status == 403
        assert (await rig.send("POST", "/session", rig.code(), headers)).status == 403
        assert (await rig.send("OPTIONS", PLAN, headers=headers)).status == 405

    assert not rig.calls
    assert (await rig.send("PUT", PLAN, headers={"Origin": rig.origin, "Sec-Fetch-Site": "same-origin"})).ok


async def test_only_the_routes_and_parameters_of_the_page_are_forwarded(rig):
    reads = ["/v1/agent/connect/ca/leaf/web", "/v1/snapshot", "/v1/acl/token/self", "/v1/acl/tokens", f"{STATUS}/x"]
    for path in (*reads, f"{STATUS}?token=other", "/ui/..%2Fapi%2Fcall.py"):
        assert (await rig.send("GET", path)).status in {400, 404}
    for path in ("/v1/connect/ca/sign", "/v1/acl/token", "/v1/connect/ca/partners", "/v1/connect/ca/jwt"):
        assert (await rig.send("PUT", path)).status in {404, 405}

    assert not rig.calls


def test_the_routes_are_those_that_the_page_uses():
    used = {path for file in UI.glob("*.js") for path in re.findall(r"/v1/[\w/-]+", file.read_text())}

    assert {path for _, path in ROUTES} == used - {"/v1/acl/token/self"}  # its answer has the token


async def test_requests_are_bounded(rig):
    assert (await rig.send("PUT", PLAN, data=b" " * (BODY_MAX + 1))).status == 413
    assert (await rig.send("PUT", PLAN, headers={"Idempotency-Key": "k" * 65})).status == 400
    assert not rig.calls

    rig.may_answer.clear()
    waiting = [asyncio.ensure_future(rig.send("GET", STATUS)) for _ in range(FORWARDED_MAX + 1)]
    assert (await next(asyncio.as_completed(waiting))).status == 503
    rig.may_answer.set()
    assert sum(each.ok for each in await asyncio.gather(*waiting)) == FORWARDED_MAX


@pytest.mark.parametrize(
    ("failure", "status", "kind"),
    [
        (UnexpectedResponse(429, '{"Healthy": false}'), 429, "application/json"),
        (UnexpectedResponse(403, "<b>Permission denied"), 403, "text/plain"),
        (ConnectionFailed("connection refused"), 502, "text/plain"),
    ],
)
async def test_the_page_learns_of_failures(rig, failure, status, kind):
    rig.failure = failure
    answer = await rig.send("GET", STATUS)

    assert (answer.status, answer.content_type) == (status, kind)


async def test_the_page_is_neither_cached_nor_framed(rig):
    page = await rig.send("GET", "/ui/", "", {"Sec-Fetch-Site": "cross-site"})  # as after the redirect from a file

    assert (page.status, page.headers["Cache-Control"]) == (200, "no-store")
    assert "frame-ancestors 'none'" in page.headers["Content-Security-Policy"]
    assert page.headers["Cross-Origin-Opener-Policy"] == "same-origin"
