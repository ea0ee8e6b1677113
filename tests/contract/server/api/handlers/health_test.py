"""``ready``, the metrics and ``doctor`` report the same problems."""

import asyncio
import json
import re
from datetime import timedelta

import pytest
from msgspec.structs import replace

from caserver.cli import main
from tests.testkit.api.acl_world import MASTER, ON, guarded
from tests.testkit.api.world import START, World, running
from tests.testkit.doubles.fakes import settle

METRICS = "/v1/agent/metrics"


async def problems(world: World, headers: dict[str, str] | None = None) -> dict[str, str]:
    """Return the reasons of ``ready`` by code, after comparing the codes with both forms of the metrics."""
    await settle()
    ready = json.loads((await world.fetch("GET", "/v1/status/ready")).text)
    found = {each["Code"]: each["Reason"] for each in ready["Degraded"]}
    text = (await world.fetch("GET", f"{METRICS}?format=prometheus", headers)).text
    assert set(re.findall(r'caserver_degraded\{code="(\w+)"\} 1', text)) == set(found)
    gauges = json.loads((await world.fetch("GET", METRICS, headers)).text)["Gauges"]
    assert {each["Labels"]["code"] for each in gauges if each["Name"] == "caserver.degraded"} == set(found)
    return found


async def test_the_metrics_have_the_problems_of_the_server_itself() -> None:
    async with running(dev=False, certificate=(START - timedelta(2), START - timedelta(1))) as world:
        world.log.links = {"n2": True, "n3": False}

        assert set(await problems(world)) == {"ServerUnreachable", "CertificateInvalid", "CertificateExpires"}


async def test_the_metrics_are_served_while_the_disk_hangs() -> None:
    async with running() as world:
        world.rafts["n1"].silent_for = 60.0

        assert set(await problems(world)) == {"LogStalled"}


@pytest.mark.parametrize("down_deny", [False, True])
async def test_a_token_reads_the_metrics_without_a_leader(down_deny: bool) -> None:
    async with guarded(replace(ON, down_deny=down_deny), dev=False, node="n1", leader="n2") as world:
        world.log.step_down()

        assert set(await problems(world, {"X-Consul-Token": MASTER})) == {"NoLeader"}
        assert (await world.fetch("GET", METRICS)).status == 403


@pytest.mark.slow
@pytest.mark.parametrize("node", ["n1", "n2"])
async def test_a_distrusted_root_is_a_problem_until_it_is_withdrawn(
    node: str, capsys: pytest.CaptureFixture[str]
) -> None:
    async with running(dev=False, node=node, leader="n2") as world:
        environ = {"CONSUL_HTTP_ADDR": "{}:{}".format(*world.server.addresses[0])}
        assert (await world.fetch("PUT", "/v1/connect/ca/distrust")).status == 200

        command = (await problems(world))["RootDistrusted"].partition("caserver ")[2]
        assert (await world.fetch("GET", "/v1/status/ready")).status == 200
        assert await asyncio.to_thread(main, ["connect", "ca", "doctor"], environ) == 1
        assert len(re.findall(f"FAIL +CA +RootDistrusted: .*\n +-> .*{command}\n", capsys.readouterr().out)) == 1

        assert await asyncio.to_thread(main, command.split(), environ) == 0
        assert await problems(world) == {}


async def test_the_health_of_the_cluster_has_the_problems_of_the_other_servers() -> None:
    async with running(dev=False, node="n2", certificate=(START - timedelta(20), START + timedelta(1))) as world:
        found = json.loads((await world.fetch("GET", "/v1/operator/autopilot/health")).text)["Degraded"]

    assert [each["Reason"][:6] for each in found if each["Code"] == "CertificateExpires"] == ["on n1:", "on n3:"]
