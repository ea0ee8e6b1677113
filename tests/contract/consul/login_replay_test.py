"""Replay the recorded logins of a real Consul 1.8.7, with fresh JWTs, against a server in this process.

``data/login.jsonl`` has the requests, and of the answers the status, the names of the members, the services, and the text of
errors. Times in claims are seconds after the request. ``USUAL`` stands for the usual configuration, ``EC_KEY`` for its key.
"""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from typing import Any

import pytest
import pytest_asyncio

from tests.contract.consul.differences import LOGIN_DIFFERENCES, difference
from tests.contract.recordings import DATA, Recording
from tests.testkit.api.acl_world import MASTER, guarded, put
from tests.testkit.api.world import Response, World
from tests.testkit.builders import jwts

METHOD, RULE = "/v1/acl/auth-method", "/v1/acl/binding-rule"
RULE_ID = "13508a3c-ef8d-c04c-5046-88d28d228ed4"  # of the rule that the recordings change
USUAL_RULE = {"BindType": "service", "BindName": "${value.service}", "Selector": "value.service==web"}
TOKEN = ["AccessorID", "SecretID", "Description", "ServiceIdentities", "Local", "AuthMethod", "ExpirationTime"]
TOKEN += ["CreateTime", "Hash", "CreateIndex", "ModifyIndex"]


def _load() -> dict[str, Recording]:
    text = (DATA / "login.jsonl").read_text()
    text = text.replace('"USUAL":0', json.dumps(jwts.config())[1:-1])
    text = text.replace("EC_KEY", json.dumps(jwts.public_pem())[1:-1])
    return {each["name"]: each for each in map(json.loads, text.splitlines())}


RECORDINGS = _load()


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def world() -> AsyncIterator[World]:
    async with guarded() as found:
        yield found


async def prepare(world: World, recording: Recording) -> str:
    """Create the auth method and the rules of the recording, and no others. Return the ID of the last rule."""
    name = recording["name"]
    for method in world.log.state.acl.auth_methods.values():
        await world.fetch("DELETE", f"{METHOD}/{method.name}", {"X-Consul-Token": MASTER})
    if name == "am-list-empty":
        return ""
    shown = {"DisplayName": "First method", "TokenLocality": "local"} if name.startswith("am-read") else {}
    usual = {"Name": "m1", "Type": "jwt", "Description": "first", "Config": jwts.config(), **shown}
    assert (await put(world, METHOD, usual)).status == 200
    made, none = "", name.startswith(("am-", "login-no-rules"))
    for rule in recording.get("rules", () if none else (USUAL_RULE,)):
        answered = await put(world, RULE, {**rule, "AuthMethod": "m1"})
        made = json.loads(answered.text)["ID"] if answered.status == 200 else made
    return made


def body_of(world: World, recording: Recording) -> bytes:
    body = recording.get("body", "")
    if isinstance(body, dict) and isinstance(body.get("BearerToken"), dict):
        body = body | {"BearerToken": bearer(world, body["BearerToken"])}
    return (body if isinstance(body, str) else json.dumps(body)).encode()


def bearer(world: World, recorded: dict[str, Any]) -> str:
    now = int(world.clock.now().timestamp())
    changes = {
        name: now + value if name in {"iat", "nbf", "exp"} and value != "x" else value
        for name, value in recorded["claims"].items()
    }
    claims = jwts.claims_at(now, service=None) | {"sub": "system:serviceaccount:shop:web"} | changes
    for name in recorded.get("without", ()):
        del claims[name]
    header = dict(recorded.get("header", {}))
    algorithm = header.pop("alg", "ES256")
    if algorithm in {"none", "HS256"}:
        return jwts.forge(claims, algorithm, b"" if algorithm == "none" else jwts.public_pem().encode())
    key = "rsa-2048" if algorithm == "RS256" else "ec-256-b" if recorded.get("forged") else "ec-256"
    return jwts.sign(claims, key, algorithm, **header)


def assert_same(recording: Recording, answered: Response) -> None:
    name, status = recording["name"], recording["status"]
    expected = difference(name, LOGIN_DIFFERENCES)
    if expected is not None:
        assert (answered.status, answered.text[: len(expected.text or "")]) == (expected.status, expected.text or "")
    elif status != 200:
        is_login = "path" not in recording and status != 400
        heading = "Permission denied" if is_login else recording.get("text", "").split(": ")[0]
        assert answered.status in ({403} if is_login else {400, 404} if status == 500 else {status}), answered.text
        assert answered.text.startswith(heading)
    else:
        assert answered.status == 200, answered.text
        assert_same_names(recording, json.loads(answered.text))


def assert_same_names(recording: Recording, document: Any) -> None:
    """Assert the recorded names. A token always expires, and an auth method says when."""
    one = document[0] if isinstance(document, list) and document else document
    if "path" not in recording:
        assert list(one) == TOKEN
        assert sorted(each["ServiceName"] for each in one["ServiceIdentities"]) == recording["services"]
    elif isinstance(one, dict):
        assert [each for each in one if each != "MaxTokenTTL"] == [
            each for each in recording["names"] if each != "MaxTokenTTL"
        ]


@pytest.mark.asyncio(loop_scope="module")
@pytest.mark.parametrize("name", RECORDINGS)
async def test_a_recorded_login_has_the_same_result(world: World, name: str) -> None:
    recording = RECORDINGS[name]
    rule_id = await prepare(world, recording)
    is_login = "path" not in recording
    path = "/v1/acl/login" if is_login else recording["path"].replace(RULE_ID, rule_id)
    headers = {} if is_login else {"X-Consul-Token": MASTER}

    answered = await world.fetch(recording.get("method", "POST"), path, headers, body_of(world, recording))

    assert_same(recording, answered)


def test_every_difference_is_in_use() -> None:
    assert set(LOGIN_DIFFERENCES) <= {difference(name, LOGIN_DIFFERENCES) for name in RECORDINGS}
