"""Keys behind the URL of an auth method: few fetches, and the last keys stay in use."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator

import pytest_asyncio
from cryptography.hazmat.primitives.asymmetric import ec
from structlog.testing import capture_logs

from caserver.pki.jws import key_of_pem
from caserver.pki.keys import encode_pem, public_key_der
from caserver.server.acl.auth_methods import KEYS_MAX, static_keys
from caserver.server.authority.access.key_sets import CHECKS_AT_ONCE, PAUSE, REFRESH, RETRY, KeySetFault, KeySets
from caserver.server.authority.download import TIMEOUT
from caserver.server.state.stored.commands import SetAuthMethod
from caserver.server.state.stored.login import JWTConfig
from tests.testkit.builders import jwts
from tests.testkit.builders.acl_states import NOW, auth_method
from tests.testkit.doubles.fakes import FakeLog, ManualClock, settle

URL = "https://issuer.test/keys"
CONFIG = JWTConfig(jwks_url=URL)


class KeyServer:
    """A server with a JWK set."""

    def __init__(self) -> None:
        self.answer = b""
        self.requests = 0
        self.serve("a")

    def serve(self, *names: str) -> None:
        self.answer = json.dumps({"keys": [jwts.jwk("ec-256", name) for name in names]}).encode()

    async def fetch(self, _url: str, _ca: str, **_: bool) -> bytes:
        self.requests += 1
        if not self.answer:
            raise ConnectionRefusedError("connection refused")
        return self.answer


class Rig:
    def __init__(self) -> None:
        self.server, self.clock, self.log = KeyServer(), ManualClock(), FakeLog()
        self.sets = KeySets(self.log, clock=self.clock, fetch=self.server.fetch)

    def change_url(self, url: str) -> None:
        (method,) = self.log.state.acl.auth_methods.values()
        self.log.commit(SetAuthMethod(f"to {url}", NOW, auth_method(jwks_url=url), method.modify_index))

    async def names(self, wanted: str) -> list[str]:
        await self.sets.look_for(CONFIG, wanted)
        return [key.id for key in self.sets.keys(CONFIG)]


@pytest_asyncio.fixture
async def rig() -> AsyncIterator[Rig]:
    found = Rig()
    running = asyncio.ensure_future(found.sets.run())
    found.log.commit(SetAuthMethod("r1", NOW, auth_method(jwks_url=URL), 0))
    await settle()
    yield found
    running.cancel()


async def test_keys_are_fetched_before_the_first_login_and_then_regularly(rig: Rig) -> None:
    assert (await rig.names("a"), rig.server.requests) == (["a"], 1)
    rig.server.serve("b")
    await rig.clock.advance(REFRESH)

    assert (await rig.names("b"), rig.server.requests) == (["b"], 2)


async def test_a_new_key_is_fetched_when_the_first_jwt_names_it(rig: Rig) -> None:
    rig.server.serve("a", "b")
    await rig.clock.advance(PAUSE)

    assert await rig.names("b") == ["a", "b"]


async def test_forged_jwts_cause_few_fetches(rig: Rig) -> None:
    await rig.clock.advance(PAUSE)
    found = await asyncio.gather(*(rig.names(f"forged {number}") for number in range(1000)))

    assert {tuple(each) for each in found} == {("a",)}
    assert rig.server.requests == 2


async def test_the_last_keys_stay_in_use_while_the_server_fails(rig: Rig) -> None:
    rig.server.answer = b""
    with capture_logs() as logs:
        await rig.clock.advance(3 * REFRESH)

        assert await rig.names("a") == ["a"]
        rig.server.answer = b'{"keys": []}'
        await rig.clock.advance(REFRESH)
        assert await rig.names("a") == ["a"]
        rig.server.serve("a")
        await rig.clock.advance(REFRESH)
    assert [each["log_level"] for each in logs] == ["warning", "info"]


async def test_a_key_set_is_read_in_any_encoding_and_another_answer_is_named(rig):
    answers = {
        "web page": b"<html>Sign in</html>",
        '"jwks_uri"': b'{"jwks_uri": "https://issuer.test/keys"}',
        "JWTValidationPubKeys": b"-----BEGIN PUBLIC KEY-----\nAAAA\n-----END PUBLIC KEY-----\n",
        "": json.dumps({"keys": [jwts.jwk("ec-256", "b")]}).encode("utf-16"),
    }
    for reason, rig.server.answer in answers.items():
        await rig.clock.advance(REFRESH)

        assert reason in rig.sets.fault(CONFIG)
        assert [key.id for key in rig.sets.keys(CONFIG)] == ["a" if reason else "b"]


async def test_an_unusable_key_is_named_once(rig):
    keys = [jwts.jwk("ec-256", "a"), jwts.jwk("ec-256", "odd", crv="P-0"), jwts.jwk("ec-256", "other", use="enc")]
    rig.server.answer = json.dumps({"keys": keys}).encode()
    with capture_logs() as logs:
        await rig.clock.advance(2 * REFRESH)

    assert await rig.names("a") == ["a"]
    assert [(each["log_level"], each["keys"]) for each in logs] == [("warning", '"odd"')]


def test_no_stored_file_of_keys_pushes_out_the_key_of_another():
    many = "".join(
        encode_pem("PUBLIC KEY", public_key_der(ec.generate_private_key(ec.SECP256R1()).public_key()))
        for _ in range(KEYS_MAX)
    )

    keys = static_keys(JWTConfig(jwt_validation_pub_keys=(many, jwts.public_pem())))

    assert key_of_pem(jwts.public_pem()).key in [each.key for each in keys]


async def test_an_idle_server_notices_a_fault_within_five_minutes_and_the_repair_sooner(rig: Rig) -> None:
    name = auth_method().name
    assert rig.sets.faults() == ()
    rig.server.answer = b""
    await rig.clock.advance(300 - TIMEOUT)

    assert rig.sets.faults() == (KeySetFault(name, "connection refused", 300 - TIMEOUT - REFRESH, has_keys=True),)
    rig.server.serve("a")
    await rig.clock.advance(RETRY)
    assert rig.sets.faults() == ()


async def test_a_fault_ends_with_the_url_that_caused_it(rig: Rig) -> None:
    rig.server.answer = b""
    rig.change_url(f"{URL}/wrong")
    await rig.sets.fetch_now()

    assert [fault.has_keys for fault in rig.sets.faults()] == [False]
    rig.change_url("")
    assert rig.sets.faults() == ()


async def test_a_check_sees_a_fault_and_its_repair_at_once(rig: Rig) -> None:
    rig.server.answer = b""
    await asyncio.gather(*(rig.sets.fetch_now() for _ in range(100)))

    assert (len(rig.sets.faults()), rig.server.requests) == (1, 2)
    rig.server.serve("a")
    await rig.sets.fetch_now()
    assert rig.sets.faults() == ()


async def test_a_fault_that_a_check_has_found_is_retried_early(rig: Rig) -> None:
    rig.server.answer = b""
    await rig.sets.fetch_now()
    rig.server.serve("a")
    await rig.clock.advance(RETRY)

    assert rig.sets.faults() == ()


async def test_checks_in_a_loop_do_not_flood_the_issuer(rig: Rig) -> None:
    for pauses in range(3):
        for _ in range(50):
            await rig.sets.fetch_now()
        assert rig.server.requests == 1 + CHECKS_AT_ONCE + pauses
        await rig.clock.advance(PAUSE)


async def test_a_silent_issuer_delays_a_check_only_briefly_and_is_named(rig: Rig) -> None:
    async def silent(_url: str, _ca: str, **_: bool) -> bytes:
        await rig.clock.sleep(60)
        raise TimeoutError

    sets = KeySets(rig.log, clock=rig.clock, fetch=silent)
    check = asyncio.ensure_future(sets.fetch_now())
    await settle()
    await rig.clock.advance(6)

    assert check.done()
    await rig.clock.advance(60)
    assert sets.faults()[0].reason.startswith("there is no answer within 5 s")
