"""Logins over HTTP: who gets a token, for which service, and until when. Refusals tell the caller nothing."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from msgspec.structs import replace
from structlog.testing import capture_logs

from caserver.common.text.fields import Secret
from caserver.errors import PermissionDenied
from caserver.server.acl.permissions import Caller
from caserver.server.internode.releases import Release
from caserver.server.operations.login import LogIn
from caserver.server.state.machine.codec import decode_state, encode_state
from caserver.server.state.stored.acl import MANAGEMENT_ID
from caserver.server.state.stored.commands import SetAuthMethod, SetToken
from tests.testkit.api import logging_in
from tests.testkit.api.acl_world import MASTER, get, guarded, put, stored_by
from tests.testkit.api.logging_in import LEAF, METHOD, REFUSED, RULE, fresh, log_in, post, set_up, token_of
from tests.testkit.api.world import Response, World, running, waiting
from tests.testkit.builders import jwts
from tests.testkit.builders.web_certs import WebCA
from tests.testkit.doubles.scripted import scripted_server
from tests.testkit.judges.leaks import leaks
from tests.testkit.keys import key_pem

world = logging_in.world


async def test_a_login_gives_leaves_of_the_bound_service_only(world: World) -> None:
    token = await token_of(world)

    statuses = [
        (await get(world, LEAF + name, token["SecretID"])).status for name in ("web", "web-sidecar-proxy", "db")
    ]

    assert statuses == [200, 200, 403]
    assert (await get(world, "/v1/acl/tokens", token["SecretID"])).status == 403
    own = json.loads((await get(world, "/v1/acl/token/self", token["SecretID"])).text)
    assert (own["AuthMethod"], own["SecretID"]) == ("m1", "<hidden>")


async def test_the_server_that_was_asked_accepts_the_token_at_once() -> None:
    async with guarded(dev=False, node="n2") as world:
        await set_up(world)
        token = await token_of(world)

        assert (await get(world, LEAF + "web", token["SecretID"])).status == 200


async def test_the_log_entry_holds_the_finished_token_and_no_secret(world: World) -> None:
    jwt = jwts.sign(fresh(world))
    token = json.loads((await log_in(world, jwt, Meta={"pod": "web-1"})).text)

    command = world.log.applied(SetToken)[-1]
    assert isinstance(command, SetToken)
    kept = command.token
    snapshot = b"".join(encode_state(world.log.state))
    assert (kept.accessor_id, kept.auth_method, kept.subject) == (token["AccessorID"], "m1", "system:web")
    assert kept.description == token["Description"] == 'token created via login: {"pod":"web-1"}'
    assert decode_state(snapshot).acl == world.log.state.acl
    for content in (stored_by(world), repr(command)):
        assert not leaks(content, jwt.rpartition(".")[2], token["SecretID"])


async def test_a_retry_gets_the_first_token_also_after_the_jwt_has_expired(world: World) -> None:
    caller, jwt = Caller(source="n1", request_id="r1"), Secret(jwts.sign(fresh(world)))
    first, second = (LogIn("m1", jwt, {}, f"a{number}", Secret(f"s{number}")) for number in (1, 2))

    made = await world.node.leader.execute(caller, first)
    await world.clock.advance(900)
    again = await world.node.leader.execute(caller, second)  # another leader draws no new token either

    assert again == made
    with pytest.raises(PermissionDenied):
        await world.node.leader.execute(replace(caller, request_id="r2"), second)


@pytest.mark.slow
@pytest.mark.parametrize("ended", ["logout", "method deleted", "token deleted", "expired"])
async def test_nothing_is_answered_to_a_token_that_has_ended(world: World, ended: str) -> None:
    token = await token_of(world)
    secret, path = token["SecretID"], LEAF + "web"
    await world.clock.advance(3500)
    cached = await get(world, path, secret)
    blocked = await waiting(world, f"{path}?index={cached.headers['X-Consul-Index']}&wait=5m&token={secret}")

    if ended == "logout":
        assert (await post(world, "/v1/acl/logout", token=secret)).text.strip() == "true"
    elif ended == "method deleted":
        await world.fetch("DELETE", f"{METHOD}/M1", {"X-Consul-Token": MASTER})
    elif ended == "token deleted":
        await world.fetch("DELETE", f"/v1/acl/token/{token['AccessorID']}", {"X-Consul-Token": MASTER})
    else:
        await world.clock.advance(100)

    again = await get(world, path, secret)
    await world.clock.advance(300)
    waited = await blocked
    own = await get(world, "/v1/acl/token/self", secret)
    logout = await post(world, "/v1/acl/logout", token=secret)
    for answer in (again, waited, own, logout):
        assert (answer.status, answer.text) == (403, "ACL not found")


async def test_deleting_a_method_ends_its_logins(world: World) -> None:
    await world.fetch("DELETE", f"{METHOD}/m1", {"X-Consul-Token": MASTER})

    assert json.loads((await get(world, "/v1/acl/binding-rules")).text) == []
    assert (await log_in(world, jwts.sign(fresh(world)))).status == 403


FORGED = {
    "the algorithm none": lambda claims: jwts.forge(claims, "none"),
    "an HMAC with the public key": lambda claims: jwts.forge(claims, "HS256", jwts.public_pem().encode()),
    "another key": lambda claims: jwts.sign(claims, "ec-256-b"),
    "another key with its own header": lambda claims: jwts.sign(claims, "ec-256-b", kid="x"),
    "an unknown extension": lambda claims: jwts.sign(claims, crit=["x"], x=1),
    "changed claims": lambda claims: ".".join(
        part
        for part in (
            jwts.sign(claims).split(".")[0],
            jwts.sign({**claims, "service": "db"}).split(".")[1],
            jwts.sign(claims).split(".")[2],
        )
    ),
    "another issuer": lambda claims: jwts.sign({**claims, "iss": "https://issuer.test/"}),
    "another audience": lambda claims: jwts.sign({**claims, "aud": "caserver2"}),
    "no audience": lambda claims: jwts.sign({name: value for name, value in claims.items() if name != "aud"}),
    "no times": lambda claims: jwts.sign(
        {name: value for name, value in claims.items() if name not in {"iat", "nbf", "exp"}}
    ),
    "a time that is over": lambda claims: jwts.sign({**claims, "exp": claims["iat"] - 63}),
    "a time to come": lambda claims: jwts.sign({**claims, "nbf": claims["iat"] + 63}),
    "an invalid service": lambda claims: jwts.sign({**claims, "service": "Web"}),
    "no service": lambda claims: jwts.sign({**claims, "service": None}),
    "no JWT": lambda _: "",
    "a text": lambda _: "eyJhbGciOiJub25lIn0.e30.",
}


async def test_all_refused_logins_look_the_same(world: World) -> None:
    unknown = await log_in(world, jwts.sign(fresh(world)), AuthMethod="none")
    found = {name: await log_in(world, forge(fresh(world))) for name, forge in FORGED.items()}

    assert (unknown.status, unknown.text) == (403, REFUSED)
    assert {name: (each.status, each.text) for name, each in found.items()} == dict.fromkeys(FORGED, (403, REFUSED))


async def test_only_the_log_has_the_reason_of_a_refusal(world: World) -> None:
    jwt = jwts.sign(fresh(world, aud="another"))
    with capture_logs() as logs:
        for _ in range(3):  # further refusals are counted
            await log_in(world, jwt)

    (denied,) = [each for each in logs if each["event"] == "access denied"]
    assert denied["needs"] == "login on m1"
    assert denied["reason"] == "the JWT was refused: none of its audiences is in BoundAudiences"
    assert not [part for part in jwt.split(".") if part in str(logs)]


async def test_the_log_says_how_to_add_a_new_key_of_the_issuer(world: World) -> None:
    with capture_logs() as logs:
        await log_in(world, jwts.sign(fresh(world), key="ec-256-b"))

    assert ["auth-methods update" in each["reason"] for each in logs if each["event"] == "access denied"] == [True]


async def test_times_may_differ_by_a_minute(world: World) -> None:
    now = int(world.clock.now().timestamp())

    assert (await token_of(world, exp=now - 57))["ServiceIdentities"]
    assert (await token_of(world, nbf=now + 57, iat=now + 57))["ServiceIdentities"]


async def test_only_an_allowed_algorithm_counts() -> None:
    keys = {"JWTValidationPubKeys": [jwts.public_pem("rsa-2048")]}
    async with guarded() as world:
        await set_up(world, jwts.config(**keys, JWTSupportedAlgs=["RS512"]))

        answers = [await log_in(world, jwts.sign(fresh(world), "rsa-2048", each)) for each in ("RS256", "RS512")]

    assert [each.status for each in answers] == [403, 200]


@pytest.mark.quick(cases=5)
@pytest.mark.parametrize("member", ["JWTValidationPubKeys", "JWKSCACert"])
@pytest.mark.parametrize(
    "shape", ["{key}{public}", "{public}{key}", "{public}# {commented}", "{cut}\n{public}", "{public}{headless}"]
)
async def test_a_private_key_in_the_same_file_is_not_stored(tmp_path, member: str, shape: str) -> None:
    key, public = key_pem("ec-256"), WebCA(tmp_path).issue("issuer").cert.read_text()
    text = shape.format(key=key, public=public, commented=key.replace("\n", "\n# "), cut=key[:120], headless=key[1:])
    async with guarded() as world:
        await set_up(world, jwts.config(**{member: text if member == "JWKSCACert" else [text]}))

        shown = (await get(world, f"{METHOD}/m1", MASTER)).text

        assert (key.splitlines()[1] in shown, json.dumps(public)[1:-1] in shown) == (False, True)
        assert not leaks(stored_by(world), key)
        assert await token_of(world)


@pytest.mark.parametrize("stored_before", [False, True])
async def test_only_the_public_members_of_a_key_set_are_stored_and_shown(stored_before: bool) -> None:
    public = jwts.jwk("ec-256", "k1")
    given = {"keys": [public | {"p": "hidden-prime"}, ["hidden-item"]], "backup": {"d": "hidden-exponent"}}
    async with guarded() as world:
        await set_up(world, jwts.config(JWTValidationPubKeys=None, JWKS=given))
        assert not leaks(stored_by(world), "hidden-")
        if stored_before:  # as release 0.2.0 stored it
            method = world.log.state.acl.auth_method("m1")
            former = replace(method, config=replace(method.config, jwks=given))
            await world.log.propose(SetAuthMethod("former", 0, former, method.modify_index))
            assert world.log.state.acl.auth_method("m1").config.jwks == given

        assert json.loads((await get(world, f"{METHOD}/m1", MASTER)).text)["Config"]["JWKS"] == {"keys": [public]}
        assert await token_of(world)


async def test_a_private_key_alone_does_not_select_the_cas_of_the_system(world: World) -> None:
    answered = await put(world, METHOD, {"Name": "m1", "Config": jwts.config(JWKSCACert=key_pem("ec-256").strip())})

    assert (answered.status, "error checking JWKSCACert" in answered.text) == (400, True)


async def test_a_service_account_of_kubernetes_gets_its_service_while_keys_change() -> None:
    mappings = {"/kubernetes.io/namespace": "ns", "/kubernetes.io/serviceaccount/name": "sa"}
    keys = {"JWTValidationPubKeys": None, "JWKS": {"keys": [jwts.jwk("ec-256", "old"), jwts.jwk("rsa-2048", "new")]}}
    web, default = (
        {"kubernetes.io": {"namespace": "shop", "serviceaccount": {"name": name, "uid": "u"}}, "service": None}
        for name in ("web", "default")
    )
    async with guarded() as world:
        await put(world, METHOD, {"Name": "m1", "Type": "jwt", "Config": jwts.config(ClaimMappings=mappings, **keys)})
        rule = {"AuthMethod": "m1", "BindType": "service", "BindName": "${value.ns}-${value.sa}"}
        await put(world, RULE, rule | {"Selector": 'value.ns == "shop" and value.sa != "default"'})
        old = await log_in(world, jwts.sign(fresh(world, **web), kid="old"))
        new = await log_in(world, jwts.sign(fresh(world, **web), "rsa-2048", "RS256", kid="new"))
        other = await log_in(world, jwts.sign(fresh(world, **default), kid="old"))

    for answered in (old, new):
        assert json.loads(answered.text)["ServiceIdentities"] == [{"ServiceName": "shop-web"}]
    assert other.status == 403


async def test_keys_behind_a_url_stay_in_use_while_their_server_is_down() -> None:
    keys = {"JWTValidationPubKeys": None, "JWKSURL": ""}
    async with guarded() as world:
        with scripted_server() as server:
            server.answers(json.dumps({"keys": [jwts.jwk("ec-256", "a")]}))
            keys["JWKSURL"] = f"http://{server.address}/keys"
            await set_up(world, jwts.config(**keys))
            before = await log_in(world, jwts.sign(fresh(world), kid="a"))
        changed = await put(world, METHOD, {"Name": "m1", "Config": jwts.config(**keys), "Description": "changed"})
        after = await log_in(world, jwts.sign(fresh(world), kid="a"))
        await world.clock.advance(60)
        forged = await log_in(world, jwts.sign(fresh(world), "ec-256-b", kid="b"))

    assert [each.status for each in (before, changed, after, forged)] == [200, 200, 200, 403]
    assert [each.target for each in server.asked] == ["/keys"]


NOMAD_RULE = {"AuthMethod": "m1", "BindType": "service", "Selector": '"nomad_service" in value'}
NOMAD_CLAIMS = ("consul_namespace", "nomad_namespace", "nomad_job_id", "nomad_task", "nomad_service")


def nomad_method(url: str, **members: str) -> dict[str, Any]:
    """Return the auth method of `nomad setup consul`."""
    config = {"JWKSURL": url, "JWTSupportedAlgs": ["RS256"], "BoundAudiences": ["consul.io"], **members}
    return {"Name": "m1", "Type": "jwt", "Config": config | {"ClaimMappings": {each: each for each in NOMAD_CLAIMS}}}


async def log_in_from_nomad(world: World, **claims: str) -> Response:
    usual = {"iss": None, "service": None, "aud": "consul.io", "nomad_namespace": "default", "nomad_job_id": "shop"}
    return await log_in(world, jwts.sign(fresh(world, **usual | claims), "rsa-2048", "RS256", kid="a"))


@contextmanager
def moved_keys() -> Iterator[str]:
    """Serve a key set behind one redirect, and yield its first URL."""
    with scripted_server() as server:
        server.headers["Location"] = "/moved"
        server.answers_in_turn("", status=307)
        server.answers(json.dumps({"keys": [jwts.jwk("rsa-2048", "a")]}))
        yield f"http://{server.address}/.well-known/jwks.json"


async def test_a_service_of_nomad_logs_in_with_the_default_method_and_rule() -> None:
    async with guarded() as world:
        with moved_keys() as url:
            assert (await put(world, METHOD, nomad_method(url))).status == 200
            assert (await put(world, RULE, NOMAD_RULE | {"BindName": "${value.nomad_job_id}"})).status == 200
            service = await log_in_from_nomad(world, nomad_service="web")
            task = await log_in_from_nomad(world, nomad_task="web")
            foreign = await log_in_from_nomad(world, nomad_service="web", iss="https://other.test")

    assert json.loads(service.text)["ServiceIdentities"] == [{"ServiceName": "shop"}]
    assert (task.status, foreign.status) == (403, 403)


async def test_logins_that_a_former_leader_would_refuse_need_level_3() -> None:
    async with guarded(dev=False, node="n2", releases={"n1": Release("0.2.0", 2)}) as world:
        with moved_keys() as url, capture_logs() as logs:
            method = await put(world, METHOD, nomad_method(url))
            assert (await put(world, METHOD, nomad_method(url, BoundIssuer="nomad"))).status == 200
            rule = await put(world, RULE, NOMAD_RULE | {"BindName": "web"})
            login = await log_in_from_nomad(world, nomad_service="web", iss="nomad")

    assert [(each.status, "needs cluster level 3" in each.text) for each in (method, rule)] == [(409, True)] * 2
    assert login.status == 403
    assert any("redirects need cluster level 3" in each.get("reason", "") for each in logs)


async def test_tokens_of_logins_are_managed_like_others(world: World) -> None:
    token = await token_of(world)
    path = f"/v1/acl/token/{token['AccessorID']}"

    listed = json.loads((await get(world, "/v1/acl/tokens?authmethod=M1")).text)
    shown = json.loads((await get(world, path)).text)
    changed = await put(world, path, {**shown, "Description": "changed"})
    moved = await put(world, path, {**shown, "AuthMethod": "m2"})
    cloned = await put(world, f"{path}/clone", {})
    made = await put(world, "/v1/acl/token", {"AuthMethod": "m1"})
    own = await post(world, "/v1/acl/logout", token=MASTER)

    assert [each["AccessorID"] for each in listed] == [token["AccessorID"]]
    assert json.loads(changed.text)["Description"] == "changed"
    assert [each.status for each in (moved, cloned, made)] == [400, 400, 400]
    assert (own.status, own.text) == (403, "Permission denied")
    assert (await post(world, "/v1/acl/logout")).text == "ACL not found"


async def test_a_method_keeps_the_claims_that_its_rules_name(world: World) -> None:
    config = jwts.config(ClaimMappings={"sub": "subject"})

    refused = await put(world, METHOD, {"Name": "m1", "Type": "jwt", "Config": config})

    assert (refused.status, "would not work any more" in refused.text) == (400, True)


@pytest.mark.slow
async def test_one_subject_cannot_have_any_number_of_tokens(world: World) -> None:
    await token_of(world)
    made = world.log.applied(SetToken)[-1]
    assert isinstance(made, SetToken)
    for number in range(2000):
        other = replace(made.token, accessor_id=f"a{number}", secret_hash=f"{number}".encode())
        world.log.commit(SetToken(f"r{number}", made.at, other, 0))
    await world.clock.advance(10)

    refused = await log_in(world, jwts.sign(fresh(world)))

    assert (refused.status, refused.headers["Retry-After"]) == (429, "60")
    assert (await token_of(world, sub="another"))["SecretID"]


async def test_without_acls_nobody_logs_in() -> None:
    async with running() as world:
        answers = [await log_in(world, ""), await post(world, "/v1/acl/logout"), await get(world, f"{METHOD}s", "")]

    assert {(each.status, each.text) for each in answers} == {(401, "ACL support disabled")}


async def test_a_login_never_gives_a_policy(world: World) -> None:
    tokens = await asyncio.gather(*(token_of(world, service=name) for name in ("web", "db", "global-management")))

    kept = [world.log.state.acl.tokens[each["AccessorID"]] for each in tokens]
    assert {each.policies for each in kept} == {()}
    assert MANAGEMENT_ID in world.log.state.acl.policies
