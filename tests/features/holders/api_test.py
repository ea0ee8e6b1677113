"""A service has moved when each of its holders has received a leaf under the new root."""

import asyncio
import json

import pytest

from caserver.server.api.call import Call
from caserver.server.api.handlers.agent import get_leaf
from caserver.server.api.handlers.snapshot import get_snapshot
from caserver.server.api.options import Options
from caserver.server.holders.identity import holder_of
from caserver.server.internode.releases import Release
from caserver.server.node.receipts import PAGE, Receipts
from caserver.server.state.stored.acl import Token
from caserver.server.state.stored.model import HOUR
from tests.testkit.api.ca_status import LEAVES, STATUS, issue, put, read
from tests.testkit.api.world import closed, running, waiting
from tests.testkit.doubles.fakes import SeededEntropy, settle
from tests.testkit.rigs.nodes import csr_for

LEAF = "/v1/agent/connect/ca/leaf/web"
HERE = "address 127.0.0.1"


async def rotation(world):
    return read(await world.fetch("GET", STATUS))["Rotation"]


async def behind(world):
    return [each["Holder"] for each in (await rotation(world))["Behind"]]


async def get_from(world, address):
    """Read the leaf twice on one connection; the second read comes from the cache."""
    reader, writer = await asyncio.open_connection(*world.server.addresses[0], local_addr=(address, 0))
    for _ in range(2):
        writer.write(f"GET {LEAF} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
        await reader.readuntil(b"}")
    await closed(writer)


async def save(world):
    return b"".join((await get_snapshot(world.node, Call(Options(), ""))).pieces)


async def restore(world, backup):
    assert (await world.fetch("PUT", "/v1/snapshot", body=backup)).status == 200


def csr(world):
    return csr_for("web", trust_domain=world.log.state.trust_domain)


def two_servers(level=2):
    releases = dict.fromkeys(("n1", "n2", "n3"), Release("1.0", level))
    return running(dev=False, node="n1", leader="n2", releases=releases)


async def get_at_the_other_server(world):
    node = world.hop.servers["n2"].node
    reply = await get_leaf(node, Call(Options(), "127.0.0.1:1", tail="web"))
    reply.on_end(True)


@pytest.mark.parametrize("leader", ["n1", "n2"])
async def test_a_renewed_leaf_counts_for_each_holder_when_it_is_read(leader):
    async with running(dev=False, leader=leader) as world:
        old = world.log.state.active_root.id
        await get_from(world, "127.0.0.1")
        await get_from(world, "127.0.0.2")
        await put(world, "distrust")
        for _ in range(80):
            await world.clock.advance(0.5)
        index = world.log.state.index
        assert world.log.state.active_root.live_leaves == 1
        assert await behind(world) == [HERE, "address 127.0.0.2"]

        await get_from(world, "127.0.0.2")
        (service,) = read(await world.fetch("GET", f"{LEAVES}?root=former"))["Leaves"]
        assert (service["RootID"], [each["Holder"] for each in service["Behind"]]) == (old, [HERE])

        seen = (await world.fetch("GET", STATUS)).headers["X-Consul-Index"]
        asked = await waiting(world, f"{STATUS}?index={seen}&wait=60s")
        await get_from(world, "127.0.0.1")
        await world.clock.advance(1)
        found = read(await asked)["Rotation"]
        assert (found["Moved"], found["Unknown"], world.log.state.index) == (1, "", index)


async def test_a_holder_that_misses_a_withdrawal_stays_listed():
    async with running() as world:
        old = world.log.state.active_root.id
        await get_from(world, "127.0.0.1")
        await put(world, "distrust")

        warnings = (await put(world, f"withdraw?root={old}"))["Warnings"]

        assert "may still accept the compromised key" in " ".join(warnings)
        (service,) = read(await world.fetch("GET", f"{LEAVES}?root=former"))["Leaves"]
        assert [each["Holder"] for each in service["Behind"]] == [HERE]
        await world.clock.advance(1)
        await get_from(world, "127.0.0.1")
        assert read(await world.fetch("GET", f"{LEAVES}?root=former"))["Leaves"] == []


async def test_a_blocking_query_delivers_the_new_leaf():
    async with running() as world:
        index = (await world.fetch("GET", LEAF)).headers["X-Consul-Index"]
        await put(world, "rotate")
        assert await behind(world) == [HERE]
        await world.fetch("GET", f"{LEAF}?index={index}", advance=60)
        assert (await rotation(world))["Moved"] == 1


async def test_a_holder_has_the_leaf_that_it_got_last_from_any_server():
    async with two_servers() as world:
        await get_from(world, "127.0.0.1")
        await put(world, "rotate")
        await rotation(world)
        await get_at_the_other_server(world)
        assert await behind(world) == []
        await get_from(world, "127.0.0.1")  # this cache has not renewed yet
        assert await behind(world) == [HERE]


@pytest.mark.parametrize("line", ["PUT /v1/connect/ca/sign", "GET /v1/agent/connect/ca/leaf/web"])
async def test_a_leaf_that_was_signed_after_its_client_left_does_not_count(line):
    async with two_servers() as world:
        await put(world, "sign", json.dumps({"CSRs": [csr(world)]}).encode())
        await put(world, "rotate")
        leader, sent = world.hop.servers.pop("n2"), asyncio.Event()
        world.hop.before = sent.set
        _, writer = await asyncio.open_connection(*world.server.addresses[0])
        body = csr(world)
        writer.write(f"{line} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())
        await sent.wait()
        await closed(writer)
        await world.fetch("GET", f"{STATUS}?stale")
        world.hop.servers["n2"] = leader
        await world.clock.advance(1)
        assert (await behind(world), world.log.state.active_root.live_leaves) == ([HERE], 1)
        await put(world, "sign", body.encode())
        assert await behind(world) == []


async def test_a_holder_is_known_to_other_servers_before_anybody_asks():
    async with two_servers() as world, asyncio.TaskGroup() as group:
        passing = group.create_task(world.node.receipts.run())
        await settle()
        await put(world, "sign", csr(world).encode())
        await world.clock.advance(1)
        passing.cancel()
        del world.hop.servers["n1"]
        await put(world, "rotate")
        census = await world.hop.servers["n2"].node.receipts.census(world.log.state)
        assert (list(census.behind["web"]), census.doubt()) == ([HERE], "")


@pytest.mark.parametrize("level", [1, 2])
async def test_the_cache_of_a_server_that_cannot_be_asked_has_unknown_holders(level):
    async with two_servers(level) as world:
        await get_at_the_other_server(world)
        await put(world, "rotate")
        await rotation(world)
        await world.fetch("GET", LEAF)
        assert (await rotation(world))["Moved"] == level - 1
        del world.hop.servers["n2"]
        found = read(await world.fetch("GET", f"{LEAVES}?root=former&stale"))
        assert [each["HoldersUnknown"] for each in found["Leaves"]] == [True]
        assert "no record" in found["Unknown"]


async def test_after_a_restore_holders_are_named_and_others_unknown_for_one_leaf_lifetime():
    async with running(config={"LeafCertTTL": "1h"}) as world:
        old = world.log.state.active_root.id
        backup = await save(world)
        await put(world, "sign", csr(world).encode())
        await restore(world, backup)
        await put(world, "rotate")
        found = read(await world.fetch("GET", f"{LEAVES}?root=former"))
        assert found["Leaves"][0]["Behind"][0]["Holder"] == HERE
        assert "restored backup" in (await put(world, f"withdraw?plan&root={old}"))["Warnings"][-1]
        await world.clock.advance(HOUR)
        assert read(await world.fetch("GET", LEAVES))["Unknown"] == ""


@pytest.mark.parametrize("level", [3, 4])
async def test_holders_are_unknown_after_a_restore_unless_the_ledger_names_them(level):
    releases = dict.fromkeys(("n1", "n2", "n3"), Release("1.0", level))
    async with running(dev=False, releases=releases, config={"LeafCertTTL": "1h"}) as world:
        await restore(world, await save(world))
        await put(world, "distrust")

        assert ("restored backup" in (await rotation(world))["Unknown"]) == (level == 3)
        await world.clock.advance(HOUR)
        assert await rotation(world) is None


async def test_a_withdrawal_names_a_holder_whose_root_a_restore_has_lost():
    """Its leaf works only through the cross-signature of the restored root."""
    async with running() as world:
        restored, backup = world.log.state.active_root.id, await save(world)
        await put(world, "rotate")
        await put(world, "sign", csr(world).encode())
        await restore(world, backup)
        await put(world, "distrust")

        warnings = (await put(world, f"withdraw?plan&root={restored}"))["Warnings"]

        assert f"holders whose leaf proxies will reject: web on {HERE}" in warnings


@pytest.mark.slow
async def test_a_new_process_gets_all_receipts_and_evicted_ones_are_unknown():
    async with two_servers() as world:
        for name in "abc":
            issue(world, *(f"{name}{number}" for number in range(PAGE)))
        await put(world, "rotate")
        await rotation(world)
        for most, at_least in ((4 * PAGE, 3 * PAGE), (2 * PAGE, 3 * PAGE // 2)):
            entropy = SeededEntropy(most)
            started = Receipts(
                world.log,
                leader=lambda: world.node.leader,
                clock=world.clock,
                may_sign=lambda *_: True,
                entropy=entropy,
                most=most,
            )
            census = await started.census(world.log.state)
            assert at_least <= len(census.behind) <= most
            assert len(census.behind) + len(census.unknown) == 3 * PAGE


@pytest.mark.parametrize(("method", "names"), [("", 4), ("platform", 2), ("(host)", 2)])
def test_a_holder_outlasts_its_login_and_a_shared_token_has_several(method, names):
    tokens = [Token(accessor, b"", "", (), (), True, 0, None, method, "subject") for accessor in "ab"]
    assert len({holder_of(token, address) for token in tokens for address in ("192.0.2.1", "192.0.2.2")}) == names


async def test_a_second_distrust_advises_a_new_backup_and_names_no_provider():
    async with running() as world:
        old = world.log.state.active_root.id
        await put(world, "distrust")
        _, advice = (await put(world, f"distrust?plan&root={old}"))["Warnings"]
        assert advice.startswith("a new cluster")
        assert (await put(world, f"withdraw?root={old}"))["Warnings"] == [advice]
