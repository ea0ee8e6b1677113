"""The cache of JWT-SVIDs: reuse, renewal, failures and limits."""

from __future__ import annotations

import asyncio
from email.message import Message

import pytest
from msgspec.structs import replace

from caserver.client.client import Answer, ConnectionFailed, UnexpectedResponse
from caserver.client.spiffe_messages import JWTSVIDRequest
from caserver.errors import InvalidRequest, PermissionDenied, Unavailable
from caserver.host.workload.attestation import Caller
from caserver.host.workload.jwt_api import jwt_svids
from caserver.host.workload.jwt_cache import ANSWER_WITHIN, PENDING_MAX, SERVICE_THREADS_MAX, TOKENS_MAX, Tokens
from caserver.host.workload.spiffe_api import Unimplemented
from tests.testkit.doubles.fake_ca import FakeCA
from tests.testkit.doubles.fakes import ManualClock, settle
from tests.testkit.doubles.identities import Host
from tests.testkit.doubles.partners import JWT, Federation, TokenKey


class Rig:
    """A cache whose servers answer while ``is_open`` is set; tokens live for 300 seconds."""

    def __init__(self):
        self.clock, self.host = ManualClock(), Host("web", "db")
        self.federation = Federation(FakeCA(self.clock))
        self.federation.key = TokenKey()
        self.host.federate({}, self.federation.key.public)
        self.requests, self.error, self.is_open = 0, None, asyncio.Event()
        self.is_open.set()
        self.tokens = Tokens(self.host, self._call, clock=self.clock, workers=self)

    async def run(self, function, *args):
        self.requests += 1
        await self.is_open.wait()
        return function(*args)

    def _call(self, body):
        if self.error:
            raise self.error
        return Answer(Message(), self.federation.ca.routes[JWT](body, ""))

    def get(self, *audiences, service="web"):
        return asyncio.ensure_future(self.tokens.get(service, audiences or ["db"]))


@pytest.fixture
async def rig():
    found = Rig()
    yield found
    found.tokens.keep(())
    await settle()


async def test_callers_share_a_token_for_half_of_its_life(rig):
    first, second, other = await asyncio.gather(rig.get("a", "b"), rig.get("b", "a"), rig.get("a", "b", service="db"))
    await rig.clock.advance(149)
    assert first == second == await rig.get("a", "b") != other
    assert rig.requests == 2

    await rig.clock.advance(1)
    assert await rig.get("a", "b") != first


async def test_a_suspension_ages_a_token_and_a_clock_that_is_set_back_does_not_help_it(rig):
    first = await rig.get()
    rig.clock.set_wall(3600)
    second = await rig.get()
    rig.clock.set_wall(-7200)
    await rig.clock.advance(150)

    assert first != second != await rig.get()


async def test_a_valid_token_is_served_while_the_servers_hang(rig):
    token = await rig.get()
    await rig.clock.advance(200)
    rig.is_open.clear()
    waiting = rig.get()
    await rig.clock.advance(1)
    assert await waiting == await rig.get() == token

    await rig.clock.advance(95)
    waiting = rig.get()
    await rig.clock.advance(ANSWER_WITHIN)
    with pytest.raises(Unavailable, match="not answered in time"):
        await waiting
    assert rig.requests == 2


@pytest.mark.parametrize("error", [ConnectionFailed("down"), UnexpectedResponse(429, "limit")])
async def test_a_failure_keeps_the_token_and_pauses_the_requests(rig, error):
    token, rig.error = await rig.get(), error
    await rig.clock.advance(200)

    assert [await rig.get() for _ in range(5)] == [token] * 5
    assert rig.requests == 2


@pytest.mark.parametrize("status", [403, 409])
async def test_a_refusal_drops_the_token(rig, status):
    await rig.get()
    await rig.clock.advance(200)
    rig.error = UnexpectedResponse(status, "the remedy")
    with pytest.raises(PermissionDenied, match="the remedy"):
        await rig.get()

    await rig.clock.advance(1)
    rig.error = ConnectionFailed("down")
    with pytest.raises(Unavailable):
        await rig.get()


@pytest.mark.parametrize(("status", "kind"), [(400, InvalidRequest), (404, Unimplemented), (405, Unimplemented)])
async def test_other_answers_have_their_own_errors(rig, status, kind):
    rig.error = UnexpectedResponse(status, "no")
    with pytest.raises(kind):
        await rig.get()


async def test_a_token_leaves_with_its_key_and_a_new_one_waits_for_its_key(rig):
    await rig.get()
    rig.federation.key = TokenKey("k2")
    rig.host.federate({})
    waiting = rig.get()
    await settle()
    assert not waiting.done()

    rig.host.federate({}, rig.federation.key.public)
    assert (await waiting).key_id == "k2"


async def test_no_token_of_a_former_ca_is_served(rig):
    await rig.get()
    known = rig.host.identities
    rig.host.publish(replace(known, bundle=replace(known.bundle, trust_domain="new.example")))
    waiting = rig.get()
    await rig.clock.advance(ANSWER_WITHIN)

    with pytest.raises(Unavailable):
        await waiting


async def test_a_service_evicts_only_its_own_least_used_token(rig):
    other, first, second = await rig.get(service="db"), await rig.get("first"), await rig.get("second")
    for number in range(TOKENS_MAX - 1):
        await rig.get(str(number))
        await rig.get("first")

    assert (await rig.get(service="db"), await rig.get("first")) == (other, first)
    assert await rig.get("second") != second


async def test_a_service_cannot_take_all_threads_or_queue_without_end(rig):
    rig.is_open.clear()
    callers = [rig.get(str(number)) for number in range(PENDING_MAX)]
    await settle()
    for each in callers:
        each.cancel()
    with pytest.raises(Unavailable, match="use fewer audiences"):
        await rig.get("one more")
    other = rig.get(service="db")
    await settle()

    assert rig.requests == SERVICE_THREADS_MAX + 1
    rig.is_open.set()
    await other


async def test_the_signing_limit_pauses_all_audiences_of_the_service_that_met_it(rig):
    rig.error = UnexpectedResponse(429, "limit")
    for audience in "abc":
        with pytest.raises(Unavailable, match="limit"):
            await rig.get(audience)
    rig.error = None
    await rig.get(service="db")
    assert rig.requests == 2

    await rig.clock.advance(1)
    await rig.get("c")


async def test_a_user_that_loses_its_service_during_the_wait_gets_no_token(rig):
    services = ["web"]

    async def requests():
        yield JWTSVIDRequest(audience=["db"]).SerializeToString()

    rig.is_open.clear()
    caller = Caller(1000, lambda _user: services, rig.host)
    answer = asyncio.ensure_future(anext(jwt_svids(rig.tokens, caller, {"workload.spiffe.io": "true"}, requests())))
    await settle()
    services.clear()
    rig.is_open.set()

    with pytest.raises(PermissionDenied, match="does not have"):
        await answer
    assert rig.requests == 1


async def test_a_service_does_not_notice_that_the_agent_has_to_log_in_again(rig):
    refusals = [UnexpectedResponse(403, "ACL not found")]

    def call(body):
        if refusals:
            raise refusals.pop()
        return Answer(Message(), rig.federation.ca.routes[JWT](body, ""))

    rig.tokens = Tokens(rig.host, call, clock=rig.clock, workers=rig)

    assert await rig.get()
