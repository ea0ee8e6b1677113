import json
import re

import pytest
from msgspec.structs import replace

from caserver.server.raft.status import PeerStatus
from tests.testkit.api.operator_routes import AUDIT, CONFIGURATION, GONE, HEALTH, LEARNER, METRICS, read
from tests.testkit.api.world import running

TRANSFER = "/v1/operator/raft/transfer-leader"
AUTOPILOT = "/v1/operator/autopilot/configuration"


@pytest.mark.parametrize("node", ["n1", "n2"])
async def test_the_raft_configuration_comes_from_the_leader(node: str) -> None:
    async with running(dev=False, node=node, leader="n2") as world:
        world.rafts["n2"].unhealthy = {"n3": LEARNER}
        servers = (await read(world, CONFIGURATION))["Servers"]
        consistent = (await read(world, f"{CONFIGURATION}?consistent"))["Servers"]
        stale = (await read(world, f"{CONFIGURATION}?stale"))["Servers"]

    assert [(each["ID"], each["Leader"], each["Voter"]) for each in servers] == [
        ("n1", False, True),
        ("n2", True, True),
        ("n3", False, False),
    ]
    assert consistent == servers
    assert [each["Leader"] for each in stale] == [False, True, False]
    assert (stale == servers) is (node == "n2")


@pytest.mark.parametrize(
    ("unhealthy", "status", "tolerance"),
    [
        ({}, 200, 1),
        ({"n3": LEARNER}, 429, 0),
        ({"n3": GONE}, 429, 0),
        ({"n3": GONE, "n1": GONE}, 429, 0),
        ({"n3": replace(GONE, connected=True, last_contact=4.0)}, 429, 0),
    ],
)
async def test_health_through_a_follower(unhealthy: dict[str, PeerStatus], status: int, tolerance: int) -> None:
    async with running(dev=False, node="n1", leader="n2") as world:
        world.rafts["n2"].unhealthy = unhealthy
        answered = await world.fetch("GET", HEALTH)

    document = json.loads(answered.text)
    assert (answered.status, document["Healthy"], document["FailureTolerance"]) == (status, status == 200, tolerance)
    third = document["Servers"][2]
    assert third["LastContact"] == {None: "never", 4.0: "4s", 0.01: "10ms"}.get(
        unhealthy["n3"].last_contact if "n3" in unhealthy else 0.0, "20ms"
    )


async def test_the_autopilot_configuration_shows_the_limits_of_health() -> None:
    async with running(dev=False) as world:
        document = await read(world, AUTOPILOT)

    assert document["LastContactThreshold"] == "300ms"
    assert document["CleanupDeadServers"] is False
    assert list(document)[:3] == ["CleanupDeadServers", "LastContactThreshold", "MaxTrailingLogs"]


@pytest.mark.parametrize("method", ["PUT", "POST"])
@pytest.mark.parametrize("node", ["n1", "n2"])
@pytest.mark.parametrize("to", ["", "?id=n1"])
async def test_leadership_is_transferred_from_any_node(method: str, node: str, to: str) -> None:
    async with running(dev=False, node=node, leader="n2") as world:
        views = {view.node for view in world.log.views}
        if "n1" not in views:
            world.log.elsewhere("n1")
        answered = await world.fetch(method, TRANSFER + to)
        leader = world.log.leadership.leader

    assert (answered.status, json.loads(answered.text)) == (200, {"Success": True})
    assert leader == "n1"


async def test_a_transfer_to_the_current_leader_succeeds() -> None:
    async with running(dev=False, node="n1", leader="n2") as world:
        answered = await world.fetch("PUT", f"{TRANSFER}?id=n2")

        assert answered.status == 200
        assert world.rafts["n2"].transfers == []


async def test_an_impossible_transfer_reports_the_reason() -> None:
    async with running(dev=False, node="n1", leader="n2") as world:
        unknown = await world.fetch("PUT", f"{TRANSFER}?id=n9")
        world.rafts["n2"].stuck = True
        stuck = await world.fetch("PUT", TRANSFER)
        read_only = await world.fetch("GET", TRANSFER)
    async with running() as world:
        alone = await world.fetch("PUT", TRANSFER)

    assert (unknown.status, unknown.text) == (
        400,
        'id "n9" is not a server of this cluster; the servers are n1, n2, n3',
    )
    assert (stuck.status, alone.status, read_only.status) == (503, 400, 405)
    assert "leadership was not transferred" in stuck.text
    assert read_only.headers["Allow"] == "OPTIONS,PUT,POST"


# -- metrics


async def test_metrics_count_requests_and_signatures() -> None:
    async with running(config={"CSRMaxPerSecond": 1}) as world:
        for service in ("a", "b", "c"):  # the limit has room for two services at once
            await world.fetch("GET", f"/v1/agent/connect/ca/leaf/{service}")
        await world.fetch("DELETE", "/v1/agent/metrics/nowhere")
        document = await read(world, METRICS)

    gauges = {each["Name"]: each["Value"] for each in document["Gauges"]}
    counters = {(each["Name"], *each["Labels"].values()): each["Count"] for each in document["Counters"]}
    assert gauges["consul.mesh.active-root-ca.expiry"] > 3600 * 24 * 3000
    assert gauges["consul.cache.entries_count"] == 2
    assert gauges["consul.server.isLeader"] == gauges["consul.autopilot.healthy"] == 1
    assert counters["caserver.leaves.signed",] == 2
    assert counters["caserver.csr.refused", "RateLimited"] == 1
    assert counters["caserver.http.requests", "/v1/agent/connect/ca/leaf/", "GET", "200"] == 2
    assert counters["caserver.http.requests", "/v1/agent/connect/ca/leaf/", "GET", "429"] == 1
    assert counters["caserver.http.requests", "other", "other", "404"] == 1


async def test_metrics_of_a_follower_include_the_root_and_the_peers() -> None:
    async with running(dev=False, node="n1", leader="n2") as world:
        text = (await world.fetch("GET", f"{METRICS}?format=prometheus")).text

    lines = text.splitlines()
    assert any(line.startswith("consul_mesh_active_root_ca_expiry ") for line in lines)
    assert 'caserver_raft_peer_connected{peer="n3"} 1' in lines
    assert "consul_server_isLeader 0" in lines
    assert not any(line.startswith(("caserver_raft_peer_lag", "consul_autopilot")) for line in lines)


async def test_json_and_prometheus_show_totals_since_the_start() -> None:
    async with running() as world:
        live = "/v1/status/live"
        for _ in range(6):
            await world.fetch("GET", live)
        document = await read(world, METRICS)
        text = (await world.fetch("GET", f"{METRICS}?format=prometheus")).text

    (counted,) = (each for each in document["Counters"] if each["Labels"].get("path") == live)
    assert (counted["Count"], counted["Rate"]) == (6, 0.1)  # the fake server has run for a minute
    assert f'caserver_http_requests_total{{path="{live}",method="GET",status="200"}} 6' in text.splitlines()


async def test_an_unknown_format_of_metrics_is_refused() -> None:
    async with running() as world:
        assert (await world.fetch("GET", f"{METRICS}?format=xml")).status == 400


async def test_recent_changes_and_refusals_come_from_the_leader() -> None:
    async with running(dev=False, node="n1", leader="n2") as world:
        body = json.dumps({"Provider": "consul", "Config": {"LeafCertTTL": "24h"}}).encode()
        assert (await world.fetch("PUT", "/v1/connect/ca/configuration", body=body)).status == 200
        found = await read(world, AUDIT)
        latest = await read(world, f"{AUDIT}?limit=1")

    assert found["Server"] == "n2"
    changed = found["Entries"][0]
    assert (changed["Token"], changed["Allowed"]) == ("anonymous", True)
    assert re.fullmatch(r"Set configuration: .*\bLeafCertTTL\b.*", changed["Action"])
    assert changed["Source"].startswith("127.0.0.1:")
    assert latest["Entries"] == [changed]


async def test_a_limit_that_is_no_number_is_refused() -> None:
    async with running() as world:
        assert (await world.fetch("GET", f"{AUDIT}?limit=-1")).status == 400
