"""No number in a request is too long for an answer."""

import pytest

from tests.testkit.api.acl_world import MASTER, guarded, put

LONG = {"zeros": "0" * 5000, "nines": "9" * 5000, "64 bits": "9" * 19, "superscript": "²"}


@pytest.mark.parametrize("number", LONG.values(), ids=list(LONG))
async def test_in_the_head(number: str) -> None:
    token, value = {"X-Consul-Token": MASTER}, number.replace("²", "%C2%B2")
    async with guarded(dev=False, node="n1", leader="n2") as world:
        for name, text in {"Content-Length": "", "Cache-Control": "max-age=", "Accept-Encoding": "gzip;q="}.items():
            assert (await world.fetch("GET", "/v1/connect/ca/roots", {name: text + number})).status < 500
        for query in ("index={}", "wait={}s", "max_stale=.{}s", "limit={}", "offset={}", "expires-within={}h"):
            assert (await world.fetch("GET", f"/v1/connect/ca/leaves?{query.format(value)}", token)).status < 500
        assert (await put(world, f"/v1/connect/ca/rotate?cas={value}")).status < 500


@pytest.mark.quick(cases=6)
@pytest.mark.parametrize("number", [1e308, -1e308, 10**20 - 1, 10**400], ids=range(4))
@pytest.mark.parametrize(
    ("path", "member", "others"),
    [
        ("acl/token", "ExpirationTTL", {}),
        ("acl/join-token", "TTL", {"Services": ["web"]}),
        (
            "acl/auth-method",
            "MaxTokenTTL",
            {"Name": "m", "Type": "jwt", "Config": {"JWKSURL": "https://127.0.0.1:1", "BoundAudiences": ["a"]}},
        ),
        ("connect/ca/configuration", "ModifyIndex", {"Provider": "consul"}),
    ],
)
async def test_in_the_body(path: str, member: str, others: dict[str, object], number: float) -> None:
    async with guarded(dev=False, node="n1", leader="n2") as world:
        assert (await put(world, f"/v1/{path}", others | {member: number})).status == 400
