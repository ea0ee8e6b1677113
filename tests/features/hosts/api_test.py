"""Hosts over HTTP: a join token counts once, and so does every proof of a host."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio
from cryptography.hazmat.primitives.asymmetric import ec
from structlog.testing import capture_logs

from caserver.client import Client, ClientSettings
from caserver.client.login import HostLogin, Login
from caserver.common.text.times import format_time
from caserver.pki.jws import signed
from caserver.server.internode.releases import Release
from caserver.server.state.stored.commands import SetHost
from tests.testkit.api.acl_world import MASTER, get, guarded, put, stored_by
from tests.testkit.api.hosts import KEY, OTHER_KEY, YEAR, hosts, join, made, proof
from tests.testkit.api.logging_in import LEAF, REFUSED
from tests.testkit.api.world import World
from tests.testkit.builders import acl_states, jwts
from tests.testkit.judges.leaks import leaks
from tests.testkit.keys import private_key


@pytest_asyncio.fixture
async def world() -> AsyncIterator[World]:
    async with guarded() as found:
        yield found


async def test_a_host_gets_leaves_of_its_services_until_it_is_deleted(world: World) -> None:
    host = await made(world, "web", "db", Description="rack 7", TTL="2h")
    (waiting,) = await hosts(world)
    joined = json.loads((await join(world, proof(world), host["JoinToken"])).text)
    await world.clock.advance(1800)
    renewed = json.loads((await join(world, proof(world))).text)

    for token in (joined, renewed):
        statuses = [(await get(world, LEAF + name, token["SecretID"])).status for name in ("web", "db", "api")]
        assert statuses == [200, 200, 403]
    (known,) = await hosts(world)
    assert {**host, "JoinToken": None} == {**waiting, "JoinToken": None}
    assert [waiting["Joined"], known["Joined"], known["ID"]] == [False, True, host["ID"]]
    assert (await world.fetch("DELETE", f"/v1/acl/host/{host['ID']}", {"X-Consul-Token": MASTER})).status == 200
    for token in (joined, renewed):
        assert (await get(world, LEAF + "web", token["SecretID"])).status == 403
    assert (await join(world, proof(world, later=1), host["JoinToken"])).status == 403


async def test_a_join_token_counts_once_also_for_another_leader() -> None:
    async with guarded(dev=False, node="n2") as world:
        host = await made(world, "web")
        first = await join(world, proof(world), host["JoinToken"])
        stolen = await join(world, proof(world, OTHER_KEY), host["JoinToken"])
        world.log.views[0].step_down()
        world.log.become_leader()
        after = await join(world, proof(world, OTHER_KEY), host["JoinToken"])
        again = await join(world, proof(world, later=1), host["JoinToken"])  # as after a lost answer

    assert [each.status for each in (first, stolen, after, again)] == [200, 403, 403, 200]


async def test_a_proof_is_refused_when_it_comes_again_or_does_not_fit(world: World) -> None:
    host = await made(world, "web")
    now = int(world.clock.now().timestamp())
    shown = proof(world)
    head, body, _ = shown.split(".")
    forged = {
        "no proof": "",
        "another key": f"{head}.{body}.{proof(world, OTHER_KEY).split('.')[2]}",
        "no key": jwts.sign({"aud": "caserver/join", "iat": now}),
        "another audience": signed({"aud": "caserver", "iat": now}, KEY),
    }
    refused = {name: await join(world, each, host["JoinToken"]) for name, each in forged.items()}
    unknown = await join(world, shown, "11111111-2222-3333-4444-555555555555")
    answers = [await join(world, each, host["JoinToken"]) for each in (shown, shown, proof(world, later=-1))]

    assert {name: (each.status, each.text) for name, each in refused.items()} == dict.fromkeys(forged, (403, REFUSED))
    assert unknown.status == 403
    assert [each.status for each in answers] == [200, 403, 403]


async def test_a_join_token_expires(world: World) -> None:
    host = await made(world, "web")
    await world.clock.advance(3600)

    assert (await join(world, proof(world), host["JoinToken"])).status == 403


async def test_a_join_token_ends_at_its_last_second_even_before_it_is_removed(world: World) -> None:
    early, late = [await made(world, "web", TTL="1m") for _ in range(2)]

    world.clock.set_wall(59)
    assert (await join(world, proof(world), early["JoinToken"])).status == 200
    world.clock.set_wall(1)
    assert (await join(world, proof(world, OTHER_KEY), late["JoinToken"])).status == 403


async def test_a_proof_from_a_clock_that_is_a_minute_ahead_counts_once(world: World) -> None:
    await join(world, proof(world), (await made(world, "web", TTL="24h"))["JoinToken"])

    assert [(await join(world, proof(world, later=60))).status for _ in range(2)] == [200, 403]


@pytest.mark.parametrize("later", [-61, 61, 10**15])
async def test_a_proof_from_another_time_learns_the_clock_of_the_leader(world: World, later: int) -> None:
    refused = await join(world, proof(world, later=later), (await made(world, "web"))["JoinToken"])

    assert (refused.status, refused.text[: len(REFUSED)]) == (403, REFUSED)
    assert f"the clock of the leader shows {format_time(world.clock.now())}" in refused.text


@pytest.mark.parametrize("ahead", [90, 7200, YEAR])
async def test_a_stored_proof_from_the_future_does_not_count_and_allows_no_replay(world: World, ahead: int) -> None:
    before = proof(world, later=50)
    await join(world, before, (await made(world, "web"))["JoinToken"])
    world.clock.set_wall(ahead)
    during = proof(world)
    assert (await join(world, during)).status == 200
    world.clock.set_wall(-ahead)

    assert [(await join(world, each)).status for each in (before, during)] == [403, 403]
    await world.clock.advance(91)
    answers = [await join(world, each) for each in (before, during, proof(world), proof(world))]
    assert [each.status for each in answers] == [403, 403, 200, 403]


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize(("at_creation", "afterwards"), [(YEAR, -YEAR), (7200, -7200), (0, -YEAR)])
async def test_tokens_keep_their_lifetime_when_the_clock_goes_back(
    world: World, at_creation: int, afterwards: int
) -> None:
    world.clock.set_wall(at_creation)
    await world.clock.advance(70)
    first, late, unused = [await made(world, "web") for _ in range(3)]
    token = json.loads((await join(world, proof(world), first["JoinToken"])).text)["SecretID"]
    world.clock.set_wall(afterwards)

    await world.clock.advance(3500)
    assert (await get(world, "/v1/acl/token/self", token)).status == 200
    assert (await join(world, proof(world, OTHER_KEY), late["JoinToken"])).status == 200
    await world.clock.advance(300)
    assert (await get(world, "/v1/acl/token/self", token)).status == 403
    assert (await join(world, proof(world, ec.generate_private_key(ec.SECP256R1())), unused["JoinToken"])).status == 403
    assert {each["ID"] for each in await hosts(world)} == {first["ID"], late["ID"]}


async def test_a_known_key_joins_again_for_the_same_services(world: World) -> None:
    first, second = await made(world, "web", "db"), await made(world, "db", "web")
    old = json.loads((await join(world, proof(world), first["JoinToken"])).text)

    assert (await join(world, proof(world, later=1), second["JoinToken"])).status == 200
    assert (await get(world, LEAF + "web", old["SecretID"])).status == 403
    assert [each["ID"] for each in await hosts(world)] == [second["ID"]]


@pytest.mark.parametrize("services", [("web",), ("web", "api", "db")])
async def test_a_known_key_neither_gains_nor_loses_a_service(world: World, services: tuple[str, ...]) -> None:
    first, second = await made(world, "web", "api"), await made(world, *services)
    await join(world, proof(world), first["JoinToken"])

    told, as_before = [await join(world, proof(world, later=each), second["JoinToken"]) for each in (1, 2)]

    assert (told.status, "upgrade the workload agent" in told.text) == (403, True)
    assert json.loads(as_before.text)["ServiceIdentities"] == [{"ServiceName": "web"}, {"ServiceName": "api"}]
    assert (await join(world, proof(world, OTHER_KEY), second["JoinToken"])).status == 200


async def test_a_key_conflict_is_told_once_for_each_join_token(world: World) -> None:
    await join(world, proof(world), (await made(world, "web"))["JoinToken"])
    first, second = [(await made(world, "db"))["JoinToken"] for _ in range(2)]

    sent = enumerate((first, second, first, second), start=1)
    answers = [await join(world, proof(world, later=later), each) for later, each in sent]

    assert [each.status for each in answers] == [403, 403, 200, 200]


async def test_a_key_conflict_is_logged_with_its_reason(world: World) -> None:
    known, other = await made(world, "web"), await made(world, "db")
    await join(world, proof(world), known["JoinToken"])

    with capture_logs() as logs:
        await join(world, proof(world, later=1), other["JoinToken"])

    (denied,) = [each for each in logs if each["event"] == "access denied"]
    assert denied["needs"] == "login on a host"
    conflict = f"the key belongs to host {known['ID']}, which has other services or names"
    assert denied["reason"].startswith(f"{conflict}; upgrade")


async def test_the_key_of_a_deleted_host_never_joins_again(world: World) -> None:
    first, second = await made(world, "web"), await made(world, "web")
    await join(world, proof(world), first["JoinToken"])
    await world.fetch("DELETE", f"/v1/acl/host/{first['ID']}", {"X-Consul-Token": MASTER})

    for later in (1, 2):
        refused = await join(world, proof(world, later=later), second["JoinToken"])
        assert (refused.status, "deleted host" in refused.text) == (403, True)
    assert (await join(world, proof(world, OTHER_KEY), second["JoinToken"])).status == 200


async def test_neither_log_nor_snapshot_holds_a_secret_of_a_host(world: World) -> None:
    host = await made(world, "web")
    token = json.loads((await join(world, proof(world), host["JoinToken"])).text)

    for content in (stored_by(world), repr(world.log.entries)):
        assert not leaks(content, host["JoinToken"], token["SecretID"])


async def test_the_client_joins_and_renews_its_token(world: World, tmp_path: Path) -> None:
    (tmp_path / "join-token").write_text((await made(world, "web"))["JoinToken"])
    client = Client(ClientSettings(address="{}:{}".format(*world.server.addresses[0])))
    host = HostLogin(tmp_path / "join-token", tmp_path / "host.key", clock=world.clock)
    login = Login(client.call, host, clock=world.clock)

    first = await asyncio.to_thread(login.token)
    await world.clock.advance(1800)
    second = await asyncio.to_thread(login.token)

    assert first != second is not None
    assert (await get(world, LEAF + "web", second.reveal())).status == 200


@pytest.mark.parametrize(
    ("document", "text"),
    [
        ({}, "Services: name 1 to 100 services"),
        ({"Services": ["web"], "Uses": 0}, "Uses: 0 is not valid"),
        ({"Services": ["web"], "Uses": 2, "TTL": "2161h"}, "TTL: a join token is valid for 1m0s to 2160h0m0s"),
        ({"Services": ["Web"]}, 'Services: "Web" is not valid'),
        ({"Services": ["web"], "TTL": "1s"}, "TTL: a join token is valid for 1m0s to 24h0m0s"),
        ({"Services": ["web"], "TTL": "24h1s"}, "TTL: a join token is valid for 1m0s to 24h0m0s"),
        ({"Services": [f"s{each}" for each in range(101)]}, "Services: name 1 to 100 services"),
        ({"Services": ["web"], "Description": "x" * 5000}, "Description"),
        ({"Services": ["web"], "TTL": "x"}, "Bad request: join token decoding failed: time: invalid duration"),
    ],
)
async def test_an_invalid_join_token_is_refused(document: object, text: str) -> None:
    async with guarded() as world:
        answered = await put(world, "/v1/acl/join-token", document)

    assert (answered.status, answered.text[: len(text)]) == (400, text)


@pytest.mark.slow
async def test_a_list_that_takes_several_steps_is_whole_and_sorted(world: World) -> None:
    names = [f"{number:04}" for number in range(1001)]
    for name in names:
        world.log.commit(SetHost(name, 0, acl_states.host(name, credential=name.encode()), b"", 0))

    assert [each["ID"] for each in await hosts(world)] == names
    assert json.loads((await get(world, "/v1/acl/hosts?pretty")).text) == await hosts(world)


async def test_a_host_keeps_the_name_of_its_join_token_and_no_other_gets_it(world: World) -> None:
    await join(world, proof(world), (await made(world, "web", HostName="web-1"))["JoinToken"])
    names = ("WEB-1", "", "a b", "-a", "a\x1b[2J", "x" * 101, "11111111-2222-3333-4444-555555555555")

    answers = [await put(world, "/v1/acl/join-token", {"Services": ["db"], "HostName": each}) for each in names]

    assert [each.status for each in answers] == [409, *[400] * 6]
    assert [(each["Name"], each["Joined"]) for each in await hosts(world)] == [("web-1", True)]


async def test_a_join_token_admits_its_number_of_hosts_at_once(world: World) -> None:
    group = await made(world, "web", HostName="web", Uses=6, TTL="720h")
    keys = [ec.generate_private_key(ec.SECP256R1()) for _ in range(7)]
    for later in range(3):  # an agent sends the token with each login
        assert (await join(world, proof(world, later=later), group["JoinToken"])).status == 200
    assert [each["Uses"] for each in await hosts(world) if not each["Joined"]] == [5]

    answers = await asyncio.gather(*(join(world, proof(world, each), group["JoinToken"]) for each in keys))

    assert sorted(each.status for each in answers) == [200] * 5 + [403] * 2
    assert [each["Name"] == f"web-{each['ID'][:8]}" for each in await hosts(world)] == [True] * 6


async def test_an_agent_of_a_former_release_recognizes_its_join_with_a_token_for_several(world: World) -> None:
    group = await made(world, "web", Uses=2)

    answer = await join(world, proof(world), group["JoinToken"])

    assert answer.headers["X-Caserver-Host"] == group["ID"]  # otherwise it discards its key, and takes another use


async def test_an_update_changes_the_token_that_a_host_has(world: World) -> None:
    host = await made(world, "web", HostName="web-1")
    token = json.loads((await join(world, proof(world), host["JoinToken"])).text)["SecretID"]
    assert (await get(world, LEAF + "web", token)).status == 200
    wrong = [("web", {"Services": ["db"]}), ("web-1", {"Services": []}), ("web-1", {"Name": ""})]
    assert [(await put(world, f"/v1/acl/host/{name}", body)).status for name, body in wrong] == [404, 400, 400]

    assert (await put(world, "/v1/acl/host/web-1", {"Services": ["db"]})).status == 200

    for each in (token, json.loads((await join(world, proof(world, later=1))).text)["SecretID"]):
        assert [(await get(world, LEAF + name, each)).status for name in ("web", "db")] == [403, 200]


@pytest.mark.parametrize("machine", ["x", {"label": 1, "former": "?"}, {"label": "\u202e\x1b" * 500}])
async def test_no_claim_about_the_machine_costs_a_login_or_much_space(world: World, machine: object) -> None:
    shown = signed({"aud": "caserver/join", "iat": int(world.clock.now().timestamp()), "machine": machine}, KEY)

    assert (await join(world, shown, (await made(world, "web"))["JoinToken"])).status == 200
    assert (await hosts(world))[0]["Machines"][0]["Label"] in {"", "?" * 64}


async def test_a_search_finds_an_id_only_by_a_long_part():
    async with guarded() as world:
        host = await made(world, "zoo")
        await join(world, proof(world, private_key("ec-256")), host["JoinToken"])
        letters = next(part for part in host["ID"].split("-")[1:] if not part.isdecimal())
        answers = [await get(world, f"/v1/acl/hosts/status?search={each}") for each in (letters, host["ID"][:8], "zo")]

    assert [json.loads(each.text)["Matched"] for each in answers] == [0, 1, 1]


async def test_only_a_join_token_for_several_hosts_needs_level_3():
    async with guarded(dev=False, node="n2", releases={"n1": Release("0.2.0", 2)}) as mixed:
        answers = [await put(mixed, "/v1/acl/join-token", {"Services": ["web"], "Uses": uses}) for uses in (1, 2)]

    assert [answer.status for answer in answers] == [200, 409]
