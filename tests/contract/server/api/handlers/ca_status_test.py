"""Status of the CA and live leaves, as any server shows them."""

from __future__ import annotations

import pytest

from caserver.server.api.handlers.ca_status import PAUSE
from caserver.server.state.stored.model import HOUR
from tests.testkit.api.ca_status import LEAVES, STATUS, issue, read
from tests.testkit.api.world import START, World, running, waiting
from tests.testkit.doubles.fakes import settle

NOW = int(START.timestamp())


async def rotate(world: World) -> None:
    changed = await world.fetch(
        "PUT", "/v1/connect/ca/configuration", body=b'{"Provider":"consul","Config":{"PrivateKeyBits":384}}'
    )
    assert changed.status == 200, changed.text


async def test_a_new_ca_has_no_leaves_and_no_rotation() -> None:
    async with running(dev=False, node="n1", leader="n2") as world:
        answered = await world.fetch("GET", STATUS)
        leaves = read(await world.fetch("GET", LEAVES))
    found = read(answered)

    assert (found["Datacenter"], found["Node"], found["Leader"]) == ("dc1", "n1", "n2")
    assert (found["Services"], found["Leaves"], found["Truncated"], found["Rotation"]) == (0, 0, False, None)
    assert [(root["Active"], root["LiveLeaves"], root["RemovedAt"]) for root in found["Roots"]] == [(True, 0, None)]
    assert found["Roots"][0]["Issuer"].startswith("CN=")
    assert list(found["Indexes"]) == ["Roots", "Leaves"]
    assert leaves == {
        "Total": 0,
        "Matched": 0,
        "Truncated": False,
        "Leaves": [],
        "Unknown": "",
        "Failing": 0,
        "Problems": [],
    }


async def test_a_follower_shows_the_progress_of_a_rotation() -> None:
    async with running(dev=False, node="n1", leader="n2") as world:
        issue(world, "web", "db")
        await rotate(world)
        issue(world, "web")
        found = read(await world.fetch("GET", STATUS))
    active, former = found["Roots"]
    rotation = found["Rotation"]

    assert (active["LiveLeaves"], former["LiveLeaves"]) == (1, 2)
    assert (rotation["FromRootID"], rotation["ToRootID"]) == (former["ID"], active["ID"])
    assert (rotation["Services"], rotation["Moved"], rotation["CrossSigned"]) == (2, 1, True)
    assert rotation["OldRootRemovedAt"] == former["RemovedAt"] == "2026-12-03T12:00:00Z"
    assert former["KeptBecause"] == "chains of newer leaves end at it"
    assert rotation["Stalled"] == ""


async def test_a_blocking_query_reports_a_new_root_and_a_lost_leader_at_once() -> None:
    async with running(dev=False, node="n1", leader="n2") as world:
        issue(world, "web")
        index = (await world.fetch("GET", STATUS)).headers["X-Consul-Index"]
        asked = await waiting(world, f"{STATUS}?index={index}&wait=60s")
        await rotate(world)
        rotated = await asked
        asked = await waiting(world, f"{STATUS}?stale&index={rotated.headers['X-Consul-Index']}&wait=60s")
        world.log.step_down()
        lost = await asked

    assert read(rotated)["Rotation"] is not None
    assert read(lost)["Leader"] == ""
    assert read(lost)["Rotation"]["Stalled"] == "No leader is known, so no leaf can be signed"
    assert int(index) < int(rotated.headers["X-Consul-Index"]) < int(lost.headers["X-Consul-Index"])


async def test_while_only_leaves_change_a_blocking_query_is_answered_once_a_second() -> None:
    async with running(dev=False) as world:
        index = (await world.fetch("GET", STATUS)).headers["X-Consul-Index"]
        asked = await waiting(world, f"{STATUS}?index={index}&wait=60s")
        for number in range(20):
            issue(world, f"s{number}")
            await settle()
        await world.clock.advance(PAUSE / 2)
        early = asked.done()
        await world.clock.advance(PAUSE / 2)
        answered = await asked
        again = await world.fetch("GET", f"{STATUS}?index={answered.headers['X-Consul-Index']}&wait=2s", advance=5.0)

    assert not early
    assert read(answered)["Services"] == 20
    assert again.headers["X-Consul-Index"] == answered.headers["X-Consul-Index"]


async def test_denied_services_are_listed_at_once() -> None:
    async with running(dev=False) as world:
        index = (await world.fetch("GET", STATUS)).headers["X-Consul-Index"]
        asked = await waiting(world, f"{STATUS}?index={index}&wait=60s")
        denied = await world.fetch("PUT", "/v1/connect/ca/deny?service=old-web")
        found = await asked

    assert denied.status == 200, denied.text
    assert read(found)["DeniedServices"] == ["old-web"]


async def test_leaves_are_listed_by_service_in_pages() -> None:
    async with running(dev=False) as world:
        issue(world, *(f"s{number}" for number in range(5)), "pay-api")
        issue(world, "pay-api", life=2 * HOUR)
        page = read(await world.fetch("GET", f"{LEAVES}?offset=1&limit=2"))
        found = read(await world.fetch("GET", f"{LEAVES}?search=pay"))
        soon = read(await world.fetch("GET", f"{LEAVES}?expires-within=3h"))

    assert (page["Total"], page["Matched"], [each["Service"] for each in page["Leaves"]]) == (6, 6, ["s0", "s1"])
    assert found["Leaves"] == soon["Leaves"]
    assert found["Leaves"] == [
        {
            "Service": "pay-api",
            "Leaves": 2,
            "RootID": world.log.state.roots[0].id,
            "IssuedAt": "2026-11-23T12:00:00Z",
            "RenewsAt": "2026-11-23T13:47:54Z",
            "ExpiresAt": "2026-11-23T14:00:00Z",
            "HoldersBehind": 0,
            "Behind": [],
            "HoldersUnknown": False,
            "Failing": 0,
        }
    ]


async def test_leaves_can_be_listed_by_root() -> None:
    async with running(dev=False) as world:
        issue(world, "web", "db")
        former = world.log.state.roots[0].id
        await rotate(world)
        issue(world, "web")
        found = read(await world.fetch("GET", f"{LEAVES}?root={former[:8]}"))
        assert read(await world.fetch("GET", f"{LEAVES}?root=former")) == found

    assert (found["Total"], [each["Service"] for each in found["Leaves"]]) == (2, ["db"])


@pytest.mark.slow
async def test_a_full_ledger_says_that_leaves_are_missing() -> None:
    async with running(dev=False) as world:
        most = world.log.state.ledger.leaves_max
        for number in range(most // 10_000 + 1):
            issue(world, *(f"s{number}-{each}" for each in range(10_000)))
        status, leaves = read(await world.fetch("GET", STATUS)), read(await world.fetch("GET", LEAVES))
        await rotate(world)
        assert "the ledger is full" in read(await world.fetch("GET", STATUS))["Rotation"]["Unknown"]

    assert (status["Leaves"], status["Truncated"], leaves["Truncated"]) == (most + 10_000, True, True)
    assert leaves["Total"] == status["Services"] <= most


@pytest.mark.parametrize(
    ("query", "error"),
    [
        ("offset=-1", 'Invalid offset value "-1"; use a whole number'),
        ("root=zz", 'No root in the trust bundle begins with "zz"'),
        ("limit=99999999999", 'Invalid limit value "99999999999"; use a whole number'),
        ("expires-within=soon", 'Invalid expires-within value "soon"; use a duration such as 2h'),
    ],
)
async def test_an_invalid_parameter_is_refused(query: str, error: str) -> None:
    async with running(dev=False) as world:
        refused = await world.fetch("GET", f"{LEAVES}?{query}")

    assert (refused.status, refused.text) == (400, error)
