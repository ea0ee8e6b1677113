"""The verdict and ``ready`` of a server whose way to the leader is faulty."""

import asyncio

import pytest
from msgspec.structs import replace

from caserver.health.codes import finding
from caserver.health.facts import Condition, Facts
from caserver.health.judgement import Judgement
from caserver.health.links import LinkFault, LinkKind
from caserver.health.ready_codes import ELECTION_GRACE
from caserver.server.daemon.supervision import Supervisor
from caserver.server.node.to_leader import SlowHandshake
from caserver.server.operations.ca import DROP_AFTER
from tests.features.health.site import DOWN, FORMER, site_of
from tests.testkit.api.acl_world import MASTER, get


def is_cut_off(site):
    return any("no answer from the leader" in each.reason for each in site.world.node.ready().degraded)


async def test_a_failed_request_begins_the_trial_and_a_repair_ends_it_without_a_request():
    async with site_of("n2") as site, Supervisor().running("trial", site.world.node.conditions.peer_trials.run):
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


async def slow_handshake():
    raise SlowHandshake("n1 has not finished the handshake in time")


@pytest.mark.parametrize("outcome", [asyncio.Future, slow_handshake], ids=["answer", "handshake"])
async def test_a_leader_that_is_only_slow_keeps_its_followers_ready(outcome):
    async with site_of("n2") as site:
        world = site.world
        del world.hop.servers["n1"]
        await site.while_time_passes(world.node.conditions.peer_trials.faults())

        world.hop.send = lambda *_: outcome()
        await world.clock.advance(ELECTION_GRACE + 2 * DROP_AFTER)

        assert await site.while_time_passes(world.node.conditions.peer_trials.faults())
        assert not is_cut_off(site)

        del world.hop.send  # a failed delivery begins a grace of its own
        await world.clock.advance(ELECTION_GRACE - 1)
        assert not is_cut_off(site)
        await world.clock.advance(DROP_AFTER + 3)
        assert is_cut_off(site)


@pytest.mark.parametrize(("silence", "words"), [(0.9, "runs, but is not connected to n1"), (9.0, "is down or cut off")])
async def test_before_the_end_of_an_upgrade_a_third_server_knows_that_a_peer_runs(silence, words):
    async with site_of("n2", releases=FORMER) as site:
        world = site.world
        world.hop.servers["n1"].node.raft.unhealthy["n3"] = DOWN
        world.node.raft.unhealthy["n3"] = replace(DOWN, connected=True, last_contact=silence)

        (found,) = [each for each in (await site.checks())["Findings"] if each["Code"] == "ServerUnreachable"]

        assert f"n3 {words}" in found["Result"]
        assert ("start n3" in found["Remedy"]) == ("down" in words)


def test_the_way_to_the_leader_comes_before_a_backup_that_needs_it():
    checks = [finding(code, "CA", "") for code in ("BackupOverdue", "LeaderUnreachable")]

    assert [check.code for check in Judgement(checks, {}).findings] == ["LeaderUnreachable", "BackupOverdue"]


@pytest.mark.parametrize(
    ("is_led", "is_complete", "witness"),
    [(True, True, "n1"), (True, False, "n2"), (False, True, "n2")],
    ids=["the leader", "a leader of 0.5.0", "a leader that does not answer"],
)
def test_the_evidence_on_a_link_is_that_of_the_server_whose_view_is_shown(is_led, is_complete, witness):
    def condition(name, **more):
        faults = (LinkFault(LinkKind.OTHER_SECRET, name, "n3"),)
        return Condition(name, name == "n1", (), "", True, True, link_faults=faults, **more)

    conditions = [condition("n2"), condition("n1", is_complete=is_complete)]
    health = {"Servers": [{"Name": "n1", "Leader": True}]}
    facts = Facts(None, 5, None, is_led=is_led, health=health, conditions=conditions, heard=["n4"])

    assert facts.link_faults["n3"].here == witness
    assert ("n4" in facts.link_faults) == (not is_complete)
