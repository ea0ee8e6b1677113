"""The verdict and ``ready`` of a server whose way to the leader is faulty."""

import asyncio
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from caserver.health.facts import Condition, Facts
from caserver.health.fault_checks import check_fault
from caserver.health.faults import Fault
from caserver.health.ready_codes import ELECTION_GRACE
from caserver.server.daemon.supervision import Supervisor
from caserver.server.operations.ca import DROP_AFTER
from tests.features.health.site import DOWN, FORMER, site_of
from tests.testkit.api.acl_world import MASTER, get


def is_cut_off(site):
    return any("no answer from the leader" in each.reason for each in site.world.node.ready().degraded)


async def test_a_failed_request_begins_the_trial_and_a_repair_ends_it_without_a_request():
    async with site_of("n2") as site, Supervisor().running("trial", site.world.node.conditions.leader_trial.run):
        world = site.world
        leader = world.hop.servers.pop("n1")
        reading = asyncio.ensure_future(get(world, "/v1/operator/raft/configuration", MASTER))
        await world.node.leader.undelivered.wait()

        await world.clock.advance(ELECTION_GRACE - 1)
        assert not is_cut_off(site)
        await world.clock.advance(2)
        assert is_cut_off(site)

        await reading
        world.hop.servers["n1"] = leader
        await world.clock.advance(2)
        assert not is_cut_off(site)


async def test_a_leader_that_is_only_slow_keeps_its_followers_ready():
    async with site_of("n2") as site:
        world = site.world
        leader = world.hop.servers.pop("n1")
        await site.while_time_passes(world.node.conditions.leader_trial.faults())

        world.hop.servers["n1"] = SimpleNamespace(node=leader.node, execute=lambda *_: asyncio.Future())
        await world.clock.advance(ELECTION_GRACE + 2 * DROP_AFTER)

        assert await site.while_time_passes(world.node.conditions.leader_trial.faults())
        assert not is_cut_off(site)


@pytest.mark.parametrize(("silence", "words"), [(0.9, "runs, but is not connected to n1"), (9.0, "is down or cut off")])
async def test_before_the_end_of_an_upgrade_a_third_server_knows_that_a_peer_runs(silence, words):
    async with site_of("n2", releases=FORMER) as site:
        world = site.world
        world.hop.servers["n1"].node.raft.unhealthy["n3"] = DOWN
        world.node.raft.unhealthy["n3"] = replace(DOWN, connected=True, last_contact=silence)

        (found,) = [each for each in (await site.checks())["Findings"] if each["Code"] == "ServerUnreachable"]

        assert f"n3 {words}" in found["Result"]
        assert ("start n3" in found["Remedy"]) == ("down" in words)


@pytest.mark.parametrize(("server", "words"), [("n2", "forward port"), ("n3", "forward port"), ("n1", "free space")])
def test_a_backup_waits_for_the_leader_only_on_a_server_that_cannot_ask_it(server, words):
    faults = {"n2": (), "n1": (), "n3": (Fault("LeaderUnreachable", "no answer"),)}
    conditions = [Condition(name, name == "n1", each, "", True, True) for name, each in faults.items()]
    facts = Facts(None, 5, None, conditions=conditions, leader_fault="no answer")

    assert words in check_fault("CA", Fault("BackupOverdue", "none"), server, facts).remedy
