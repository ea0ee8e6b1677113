"""JWT-SVIDs: tokens as other libraries read them, their rules, and the life of their keys."""

import json
from datetime import UTC, datetime

import jwt
import pytest
import pytest_asyncio
from msgspec.structs import replace
from spiffe import JwtBundle, JwtSvid, TrustDomain

from caserver.server.authority.clock_guard import STEADY
from caserver.server.authority.jwts.keys import PUBLISHED_FOR, rotation_at
from caserver.server.internode.releases import Release
from caserver.server.keys.keyring import Keyring
from caserver.server.raft.ports import KeyReport
from caserver.server.state.machine.sealing import erases, keys_in_state
from tests.testkit.api.acl_world import MASTER, get, guarded, put, secret_of, stored_by
from tests.testkit.api.partners import Side, internet, secret
from tests.testkit.api.revoking import read
from tests.testkit.api.world import waiting
from tests.testkit.judges.leaks import ANY_KEY, leaks

JWT, URL, DAY = "/v1/connect/ca/jwt", "https://id.example.org", 86400
WEB = {"Service": "web", "Audiences": ["db"]}


@pytest_asyncio.fixture
async def net():
    async with internet() as found:
        yield found


@pytest_asyncio.fixture
async def us(net):
    side = await net.cluster("us")
    await side.do("jwt-issuer", {"URL": URL})
    return side


async def token(side):
    return (await side.do("jwt", WEB))["Token"]


def key_of(text):
    return jwt.get_unverified_header(text)["kid"]


async def published(side):
    return {each["kid"] for each in read(await get(side.world, "/.well-known/jwks.json", ""))["keys"]}


async def pass_time(net, seconds):
    net.clock.jump(seconds)
    await net.clock.advance(2 * STEADY + 1)


@pytest.mark.parametrize("algorithm", ["ES256", "RS256"])
async def test_oidc_clients_and_spiffe_libraries_accept_a_token_from_a_follower(algorithm):
    async with guarded(dev=False, node="n2", start=datetime.now(UTC)) as world:
        us = Side(world)
        await us.do("jwt-issuer", {"URL": f"{URL}/", "Algorithm": algorithm})
        answer = await us.do("jwt", WEB)
        discovery = read(await get(world, "/.well-known/openid-configuration", ""))
        keys = read(await get(world, discovery["jwks_uri"].removeprefix(URL), ""))
        bundle = read(await get(world, "/.well-known/spiffe-bundle", ""))

    text, now = answer["Token"], int(world.clock.now().timestamp())
    key = jwt.PyJWKSet.from_dict(keys)[answer["KeyID"]]
    claims = jwt.decode(text, key, audience="db", issuer=discovery["issuer"])
    assert jwt.get_unverified_header(text) == {"alg": algorithm, "kid": answer["KeyID"], "typ": "JWT"}
    assert (claims["exp"] - now, now - claims["iat"], key.public_key_use) == (300, 30, "sig")
    own = json.dumps({"keys": [each for each in bundle["keys"] if each["use"] == "jwt-svid"]}).encode()
    svid = JwtSvid.parse_and_validate(text, JwtBundle.parse(TrustDomain(us.domain), own), {"db"})
    assert str(svid.spiffe_id) == answer["ServiceURI"] == f"spiffe://{us.domain}/ns/default/dc/dc1/svc/web"


async def test_they_are_off_until_an_operator_turns_them_on_and_after_that_ends(net):
    us = await net.cluster("us")
    for _ in range(2):
        refused = await put(us.world, JWT, WEB)
        assert (refused.status, "jwt-issuer enable" in refused.text, await published(us)) == (409, True, set())
        await us.do("jwt-issuer")
        assert "iss" not in jwt.decode(await token(us), options={"verify_signature": False})
        assert (await get(us.world, "/.well-known/openid-configuration")).status == 404
        before = us.state
        read(await us.delete("jwt-issuer"))
        assert erases(before, us.state)


async def test_they_need_the_cluster_level(net):
    us = await net.cluster("us", releases={"n1": Release("0.2.0", 2)})

    for path, document in ((JWT, WEB), (f"{JWT}-issuer", None)):
        assert "needs cluster level 3" in (await put(us.world, path, document)).text


@pytest.mark.quick(cases=6)
@pytest.mark.parametrize(
    ("path", "document", "text"),
    [
        ("jwt", {"Service": "web"}, "an audience is required"),
        ("jwt", WEB | {"Audiences": [""]}, "an audience is required"),
        ("jwt", WEB | {"Audiences": ["a\nb"]}, "printable ASCII"),
        ("jwt", WEB | {"Service": ""}, "Must specify the Service"),
        ("jwt", WEB | {"Service": "a/b"}, "not in the expected format"),
        ("jwt", WEB | {"TTL": "301s"}, "from 10s to 5m"),
        ("jwt", WEB | {"TTL": "-1s"}, "is negative"),
        ("jwt-issuer", {"TTL": "2h"}, "from 10s to 1h"),
        ("jwt-issuer", {"RotationPeriod": "10m"}, "RotationPeriod"),
        ("jwt-issuer", {"Algorithm": "none"}, "Algorithm"),
        *(("jwt-issuer", {"URL": url}, "https://HOST") for url in ("http://a.example", f"{URL}?a", "https://u@a", "x")),
    ],
)
async def test_a_mistake_is_named_and_changes_nothing(us, path, document, text):
    before = us.state

    answer = await put(us.world, f"/v1/connect/ca/{path}", document)

    assert (answer.status, text in answer.text, us.state is before) == (400, True, True), answer.text


async def test_a_token_needs_the_permission_of_a_leaf_and_no_denial(us):
    db = await secret_of(us.world, 'service "db" { policy = "write" }')
    assert (await put(us.world, JWT, WEB, db)).status == 403
    assert (await put(us.world, JWT, WEB | {"Service": "db"}, db)).status == 200

    await us.do("deny?service=db")

    assert "has denied the service" in (await put(us.world, JWT, WEB | {"Service": "db"})).text


async def test_tokens_share_the_fair_limit_and_leave_their_caller_room_for_leaves(us):
    holder = await us.token()
    greedy = (await us.token()).token
    await us.world.fetch(
        "PATCH", "/v1/connect/ca/configuration", {"X-Consul-Token": MASTER}, b'{"Config":{"CSRMaxPerSecond":4}}'
    )

    statuses = [(await put(us.world, JWT, WEB, greedy)).status for _ in range(6)]

    assert statuses == [200] * 2 + [429] * 4
    assert [(await us.holders[-1].renew()).status for _ in range(3)] == [200, 200, 429]
    assert (await holder.renew()).status == 200


async def test_a_leader_without_a_majority_or_with_a_wrong_clock_signs_nothing(us):
    log, headers, body = us.world.log, {"X-Consul-Token": MASTER}, json.dumps(WEB).encode()
    log.fresh_until, log.unproven = 0, True
    assert (await us.world.fetch("PUT", JWT, headers, body, advance=10)).text == "No cluster leader"
    log.unproven = False
    assert await token(us)

    log.clock_offset = 3600
    assert "wall clock" in (await put(us.world, JWT, WEB)).text


async def test_the_key_rotates_by_itself_and_is_published_before_and_after_its_use(net, us):
    first, before = key_of(await token(us)), await published(us)
    await pass_time(net, DAY - 300)
    assert key_of(await token(us)) == first
    state = us.state

    await pass_time(net, 300)
    second = key_of(await token(us))
    assert before == {first, second} < await published(us)
    assert erases(state, us.state)

    await pass_time(net, DAY)
    assert (first in await published(us), second in await published(us)) == (False, True)
    assert not leaks(stored_by(us.world), ANY_KEY)


async def test_an_early_rotation_keeps_tokens_valid_and_waits_until_the_next_key_is_known(net, us):
    used = [key_of(await token(us))]
    await net.clock.advance(1)
    await us.do("jwt-issuer/rotate")
    assert f"for {PUBLISHED_FOR} s more" in (await put(us.world, f"{JWT}-issuer/rotate")).text
    used.append(key_of(await token(us)))
    await us.do("jwt-issuer/rotate?force")
    used.append(key_of(await token(us)))
    await net.clock.advance(PUBLISHED_FOR)
    await us.do("jwt-issuer/rotate")

    assert len(set(used)) == 3
    assert set(used) < await published(us)


async def test_another_algorithm_signs_once_its_key_is_known(net, us):
    await pass_time(net, 600)
    await us.do("jwt-issuer", {"Algorithm": "RS256"})
    await net.clock.advance(PUBLISHED_FOR - 1)
    assert jwt.get_unverified_header(await token(us))["alg"] == "ES256"

    await net.clock.advance(62)

    assert jwt.get_unverified_header(await token(us))["alg"] == "RS256"
    assert read(await get(us.world, f"{JWT}-issuer"))["URL"] == URL


async def test_rotations_go_on_after_a_clock_was_years_ahead(net, us):
    for seconds in (1000 * DAY, -1000 * DAY):
        net.clock.set_wall(seconds)
        await net.clock.advance(4 * STEADY)
    earlier = await published(us)

    for _ in range(3):
        await pass_time(net, DAY)

    assert earlier.isdisjoint(await published(us))


@pytest.mark.slow
async def test_revoking_all_replaces_the_keys_and_no_restore_brings_one_back(net, us):
    backup, stolen = await us.backup(), await published(us)

    report = await us.revoke({"all": "true"})
    fresh = await published(us)
    assert (report["RootIDs"], "Replaced the keys of JWT-SVIDs" in us.told[0]) == ([], True)
    assert key_of(await token(us)) in fresh - stolen
    assert fresh.isdisjoint(stolen)

    await us.restore(backup)
    assert await published(us) == fresh
    new = await net.cluster("us", number=9)
    assert "earlier tokens end" in " ".join((await new.restore(backup))["Warnings"])
    assert jwt.decode(await token(new), options={"verify_signature": False})["iss"] == URL
    assert (await published(new)).isdisjoint(stolen)


async def test_distrusting_a_former_root_replaces_the_keys_but_a_rotation_does_not(net, us):
    former, before = us.state.active_root.id, await published(us)
    await us.do("rotate")
    assert await published(us) == before

    assert "JWT-SVIDs" in (await us.do(f"distrust?root={former}"))["Steps"][1]

    assert key_of(await token(us)) in await published(us) - before
    assert before.isdisjoint(await published(us))


async def test_distrust_says_that_the_tokens_end(us):
    assert "all JWT-SVIDs end" in " ".join((await us.do("distrust"))["Warnings"])


async def test_a_restore_does_not_turn_them_on_again(us):
    backup = await us.backup()
    read(await us.delete("jwt-issuer"))

    await us.restore(backup)

    assert (await put(us.world, JWT, WEB)).status == 409


async def test_the_keys_follow_a_change_of_the_secret(net, us):
    before = await published(us)
    us.keyring.adopt(Keyring([secret("next"), secret("us")]))
    us.world.log.keys = {"n1": KeyReport(us.keyring.key_ids, ())}
    await us.do("jwt-issuer", {"TTL": "1m"})
    await net.clock.advance(10)

    us.keyring.adopt(Keyring([secret("next")]))

    assert keys_in_state(us.state) == set(us.keyring.key_ids)
    assert key_of(await token(us)) in before


async def test_another_key_wakes_the_hosts(net, us):
    await pass_time(net, PUBLISHED_FOR)
    before = await get(us.world, "/v1/connect/ca/roots")
    blocked = await waiting(us.world, f"/v1/connect/ca/roots?index={before.headers['X-Consul-Index']}")

    await us.do("jwt-issuer/rotate")
    await net.clock.advance(1)

    assert blocked.done()


async def test_no_rotation_is_due_without_keys_or_without_settings(net, us):
    issuer, now = us.state.jwt, int(net.clock.now().timestamp())

    assert rotation_at(issuer, now) == issuer.rotated_at + issuer.settings.rotation_period
    assert rotation_at(replace(issuer, keys=()), now) is None  # after a theft, until the leader has made new keys
    assert rotation_at(replace(issuer, settings=None), now) is None


async def test_a_repeated_rotation_changes_no_key(net, us):
    headers = {"X-Consul-Token": MASTER, "Idempotency-Key": "k"}
    await net.clock.advance(1)
    read(await us.world.fetch("PUT", f"{JWT}-issuer/rotate?force", headers))
    rotated = us.state.jwt

    read(await us.world.fetch("PUT", f"{JWT}-issuer/rotate?force", headers))

    assert us.state.jwt == rotated
