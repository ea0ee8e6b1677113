"""The remedy for a running server without its files depends on the other servers."""

import re

import pytest
from msgspec.structs import replace

from tests.features.health.site import DOWN, site_of


async def remedies_for_lost_data(site, *servers):
    for server in servers:
        site.world.rafts[server].lost_files = ("raft.log",)
    findings = (await site.while_time_passes(site.checks()))["Findings"]
    return [found["Remedy"] for found in findings if found["Code"] == "DataLost"]


async def test_a_server_without_its_files_stops_only_when_the_others_run(site):
    site.world.rafts["n1"].unhealthy["n3"] = DOWN

    (remedy,) = await remedies_for_lost_data(site, "n2")

    assert re.search(r"start n3.*; then stop n2", remedy)


async def test_servers_without_their_files_rejoin_only_beside_a_majority_of_disks(site):
    assert ["lost-server" in each for each in await remedies_for_lost_data(site, "n1")] == [True]
    assert ["caserver backup" in each for each in await remedies_for_lost_data(site, "n2")] == [True, True]


@pytest.mark.parametrize("silent", ["n1", "n3"])
async def test_a_server_without_its_files_keeps_running_while_the_others_are_unknown(silent):
    async with site_of("n2") as site:
        del site.world.hop.servers[silent]

        (remedy,) = await remedies_for_lost_data(site, "n2")

    assert remedy.startswith("stop no server")
    assert ("caserver backup" in remedy) == (silent != "n1")


@pytest.mark.parametrize("command", ["status", "doctor"])
@pytest.mark.parametrize(
    ("lost", "margin"), [(["n2"], "no other server may fail"), (["n2", "n3"], "the CA can stop at any time")]
)
async def test_a_server_without_its_files_does_not_count_as_a_spare(site, command, lost, margin):
    for server in lost:
        site.world.rafts[server].lost_files = ("raft.log",)

    _, printed = await site.run(command)

    assert f"connected, leader n1; {margin}" in printed


@pytest.mark.parametrize(("lost", "margin"), [("n2", "the CA can stop at any time"), ("n3", "the next failure stops")])
async def test_a_server_that_lags_and_one_without_its_files_count_once_each(site, lost, margin):
    site.world.rafts["n1"].unhealthy["n3"] = replace(DOWN, connected=True)
    site.world.rafts[lost].lost_files = ("raft.log",)

    assert f"; {margin}" in str(await site.while_time_passes(site.checks()))
