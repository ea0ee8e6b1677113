"""Adding and removing servers over HTTP, and the list of servers in every answer."""

import asyncio
import io
import json
import tarfile
from urllib.parse import quote

import pytest

from caserver.server.internode.addresses import ServerAddress
from caserver.server.internode.releases import Release
from caserver.server.raft.ports import ChangeAnswer, NotCommitted, OutcomeUnknown, Verdict
from tests.testkit.api.operator_routes import AUDIT, CONFIGURATION, GONE, HEALTH, LEARNER, METRICS, read
from tests.testkit.api.world import running, waiting
from tests.testkit.waiting import HANG_LIMIT

PEER = "/v1/operator/raft/peer"
ADD = f"{PEER}?id=n4&address=10.0.0.4"


async def recorded(world):
    entries = (await read(world, AUDIT))["Entries"]
    assert all(each["Source"].startswith("127.0.0.1:") for each in entries if "peer" in each["Action"])
    return [each["Action"] for each in reversed(entries) if "peer" in each["Action"]]


async def voters(world):
    return {each["ID"]: (each["Address"], each["Voter"]) for each in (await read(world, CONFIGURATION))["Servers"]}


@pytest.mark.parametrize("node", ["n1", "n2"])
async def test_a_server_is_added_after_it_has_caught_up_and_recorded_once(node):
    async with running(dev=False, node=node) as world:
        world.rafts["n1"].outcomes = [ChangeAnswer(Verdict.WAITING, "n4", "n4 catches up")]
        answers = [await world.fetch("PUT", f"{ADD}:8300") for _ in range(3)]

        done = (200, {"Servers": ["n1", "n2", "n3", "n4"], "Progress": "", "ProgressCode": None})
        code = {"Code": "PeerNotListedYet", "Values": {"server": "n4"}}
        waits = (202, {"Servers": ["n1", "n2", "n3"], "Progress": "n4 catches up", "ProgressCode": code})
        assert [(each.status, json.loads(each.text)) for each in answers] == [waits, done, done]
        assert await recorded(world) == ["Add peer: n4, 10.0.0.4:8300"]
        assert (await voters(world))["n4"] == ("10.0.0.4:8300", True)
        assert (await read(world, CONFIGURATION))["Index"] == 1


@pytest.mark.parametrize(
    ("given", "address"),
    [
        ("ca4.example.com", "ca4.example.com:18621"),
        ("fd00::4", "[fd00::4]:18621"),
        ("[fd00::4]", "[fd00::4]:18621"),
        ("[fe80::4%eth0]:1", "[fe80::4%eth0]:1"),
    ],
)
async def test_the_default_port_is_that_of_the_server_that_answers(given, address):
    async with running(dev=False, node="n2") as world:
        assert (await world.fetch("PUT", f"{PEER}?id=n4&address={quote(given)}")).status == 200
        assert (await voters(world))["n4"][0] == address
        assert (await world.fetch("DELETE", f"{PEER}?address={quote(given)}")).status == 200
        assert await recorded(world) == [f"Add peer: n4, {address}", f"Remove peer: n4, {address}"]


async def test_invalid_names_and_addresses_change_nothing():
    addresses = (
        "",
        "::",
        "[::]:1",
        "a:0",
        "a:65536",
        "a:",
        "a:b",
        "10.0.0.256",
        "a b",
        "a\n",
        "http://a",
        "::1%\x1b",
    )
    async with running(dev=False) as world:
        for address in (*addresses, "a" * 2000):
            answered = await world.fetch("PUT", f"{PEER}?id=n4&address={quote(address)}")
            assert (answered.status, answered.text.startswith("address "), len(answered.text) < 500) == (
                400,
                True,
                True,
            )
        for name in ("", "-n", "n 4", "n4\n", "n" * 64):
            answered = await world.fetch("PUT", f"{PEER}?id={quote(name)}&address=a")
            assert (answered.status, "use up to 63 letters" in answered.text) == (400, True)
        taken = await world.fetch("PUT", f"{PEER}?id=n4&address=127.0.0.1:18631")

        assert (taken.status, taken.text.partition(": ")[0]) == (409, "n3 has the address 127.0.0.1:18631")
        assert await recorded(world) == []


@pytest.mark.parametrize(
    ("query", "text"),
    [
        ("", "Bad request: Must specify either ?id with the server's ID or ?address with IP:port of peer to remove"),
        ("id=n2&address=a:1", "Bad request: Must specify only one of ?id or ?address"),
        ("id=n9", 'id "n9" was not found in the Raft configuration'),
        ("address=1.2.3.4:5", 'address "1.2.3.4:5" was not found in the Raft configuration'),
        ("address=nope", 'address "nope" was not found in the Raft configuration'),
    ],
)
async def test_a_wrong_removal_gets_the_text_of_consul(query, text):
    async with running(dev=False, node="n2") as world:
        answered = await world.fetch("DELETE", f"{PEER}?{query}")

    assert (answered.status, answered.text) == (400, text)


@pytest.mark.parametrize("verdict", [Verdict.NO_MAJORITY, Verdict.REFUSED])
@pytest.mark.parametrize(("method", "target"), [("PUT", ADD), ("DELETE", f"{PEER}?id=n3")])
async def test_a_refusal_has_the_reason_of_the_engine(verdict, method, target):
    async with running(dev=False, node="n2") as world:
        world.rafts["n1"].outcomes = [ChangeAnswer(verdict, "n3", "the reason")]
        answered = await world.fetch(method, target)

        assert (answered.status, answered.text, await recorded(world)) == (409, "the reason", [])


async def test_without_a_leader_the_error_says_that_a_majority_is_needed():
    async with running(dev=False, node="n2") as world:
        world.log.step_down()
        answered = await world.fetch("DELETE", f"{PEER}?id=n3", advance=60)

    assert answered.status == 500
    assert answered.text.startswith("No cluster leader: only a majority of the servers can change their list")


async def test_a_removal_outlasts_an_election_and_an_unknown_outcome():
    async with running(dev=False, node="n2") as world:
        raft = world.rafts["n1"]
        raft.outcomes = [NotCommitted("no leader"), ChangeAnswer(Verdict.WAITING, "n3", "an earlier change")]
        raft.lost_answers = [OutcomeUnknown("lost")]

        assert (await world.fetch("DELETE", f"{PEER}?id=n3", advance=5)).status == 200
        assert (await world.fetch("DELETE", f"{PEER}?id=n3")).status == 200
        assert await recorded(world) == ["Remove peer: n3, 127.0.0.1:18631, outcome unknown"]


async def test_a_new_server_at_the_address_of_a_dead_one_removes_that_one_and_not_itself():
    async with running(dev=False, node="n2") as world:
        dead = world.log.addresses["n3"]
        world.log.addresses = {**world.log.addresses, "n2": dead}

        assert (await world.fetch("DELETE", f"{PEER}?address={dead}")).status == 200
        assert world.log.leadership.servers == ["n1", "n2"]


async def test_the_leader_is_removed_by_its_successor():
    async with running(dev=False, node="n2") as world:
        assert (await world.fetch("DELETE", f"{PEER}?id=n1", advance=5)).status == 200
        assert (world.log.leadership.servers, world.log.leadership.leader) == (["n2", "n3"], "n2")


@pytest.mark.parametrize("query", ["id=n2", "address=127.0.0.1:18621"])
async def test_a_server_confirms_its_own_removal_although_the_leader_is_out_of_reach(query):
    async with running(dev=False, node="n2") as world:
        world.rafts["n1"].lost_answers = [OutcomeUnknown("lost")]
        world.hop.alter_answer = lambda frame: world.hop.servers.clear() or frame

        assert (await world.fetch("DELETE", f"{PEER}?{query}")).status == 200


@pytest.mark.parametrize("older", ["n1", "n3"])
async def test_an_unfinished_upgrade_refuses_changes_and_sends_no_new_members(older):
    async with running(dev=False, node="n2", releases={older: Release("0.1.0", 1)}) as world:
        for method, target in (("PUT", ADD), ("DELETE", f"{PEER}?id=n3")):
            answered = await world.fetch(method, target)
            assert answered.status == 409
            assert answered.text.endswith(f"upgrade {older} (0.1.0); then run: caserver upgrade finish")
        frames = []
        world.hop.alter_answer = lambda frame: frames.append(frame) or frame

        assert (await voters(world))["n3"] == ("127.0.0.1:18631", True)
        assert [b"addresses" in each or b"list_index" in each for each in frames] == [False]


async def test_every_answer_follows_the_list():
    async with running(dev=False) as world:
        index = (await world.fetch("GET", "/v1/catalog/nodes")).headers["X-Consul-Index"]
        blocked = await waiting(world, f"/v1/catalog/nodes?index={index}")
        await world.fetch("PUT", f"{ADD}:8300")
        assert len(json.loads((await asyncio.wait_for(blocked, HANG_LIMIT)).text)) == 4
        await world.fetch("DELETE", f"{PEER}?id=n3")
        await world.fetch("DELETE", f"{PEER}?id=n2")
        addresses = ["127.0.0.1:18611", "10.0.0.4:8300"]

        assert await read(world, "/v1/status/peers") == addresses
        members = await read(world, "/v1/agent/members")
        assert [(each["Name"], each["Tags"]["expect"]) for each in members] == [("n1", "2"), ("n4", "2")]
        assert [each["Address"] for each in (await read(world, HEALTH))["Servers"]] == addresses
        assert [each["Name"] for each in (await read(world, "/v1/operator/upgrade"))["Servers"]] == ["n1", "n4"]
        assert [each["Node"] for each in (await read(world, "/v1/operator/keyring"))["Nodes"]] == ["n1", "n4"]
        assert (await read(world, "/v1/connect/ca/forecast"))["UncheckedServers"] == ["n4"]
        assert {each["Labels"].get("peer") for each in (await read(world, METRICS))["Gauges"]} == {None, "n4"}
        own = await read(world, "/v1/agent/self")
        assert (own["DebugConfig"]["BootstrapExpect"], own["Stats"]["raft"]["latest_configuration_index"]) == (2, "3")
        with tarfile.open(fileobj=io.BytesIO(b"".join(await world.node.backups.save(world.log.state)))) as archive:
            meta = json.load(archive.extractfile("meta.json"))
        assert [each["Address"] for each in meta["Configuration"]["Servers"]] == addresses


async def test_a_connected_server_that_is_not_listed_counts_for_nothing():
    async with running(dev=False, node="n2") as world:
        raft = world.rafts["n1"]
        raft.peers.append("n4")
        raft.unhealthy = {"n4": LEARNER}
        world.hop.servers["n1"].node.log.addresses["n4"] = ServerAddress("10.0.0.4", 8300)

        assert (await voters(world))["n4"] == ("10.0.0.4:8300", False)
        health = await read(world, HEALTH)
        assert (health["Healthy"], health["FailureTolerance"], len(health["Servers"])) == (True, 1, 3)
        raft.unhealthy["n3"] = GONE
        assert json.loads((await world.fetch("GET", HEALTH)).text)["FailureTolerance"] == 0


async def test_a_server_answers_while_it_is_not_listed_and_lacks_addresses():
    async with running(dev=False, node="n2") as world:
        world.log.set_listed("n2", listed=False)
        world.log.addresses = {}
        for path in (
            "agent/self",
            "agent/members",
            "agent/metrics",
            "catalog/nodes",
            "health/node/n3",
            "status/leader",
        ):
            await read(world, f"/v1/{path}")
        for path in ("raft/configuration", "autopilot/health", "keyring", "upgrade"):
            await read(world, f"/v1/operator/{path}?stale")

        assert await read(world, "/v1/status/peers") == []
        assert [each["Node"] for each in await read(world, "/v1/catalog/nodes")] == ["n1", "n3"]
        assert [each["Name"] for each in (await read(world, "/v1/operator/upgrade"))["Servers"]] == ["n1", "n3"]
        ready = await world.fetch("GET", "/v1/status/ready")
        assert (ready.status, json.loads(ready.text)["Degraded"][0]["Code"]) == (503, "NotListed")
