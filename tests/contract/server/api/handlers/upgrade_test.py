"""The gate for cluster levels, the end of an upgrade, and frames that a server cannot read."""

import json

import pytest

from caserver.common.environment import release
from caserver.common.text.fields import Secret
from caserver.errors import Conflict, Corrupt, InvalidRequest
from caserver.server.acl.permissions import Caller
from caserver.server.internode.releases import Release
from caserver.server.node.to_leader import UNREADABLE_FOR
from caserver.server.operations.acl import CreateToken, TokenFields
from caserver.server.replication.log import submit
from caserver.server.state.machine.apply import apply
from caserver.server.state.machine.codec import decode_state
from caserver.server.state.stored.commands import ExpireLeaves, RaiseLevel
from caserver.server.state.stored.level_numbers import HIGHEST_LEVEL
from caserver.server.state.stored.results import Refused
from tests.testkit.api.world import running
from tests.testkit.builders.states import NOW, applied, initialized, restores

OLD = Release("0.1.0", 1)
FINISH = "/v1/operator/upgrade/finish"
STEPS = "upgrade n3 (0.1.0); then run: caserver upgrade finish"


class Later(ExpireLeaves, frozen=True):
    level = 2


async def test_a_command_of_a_higher_level_is_refused_with_the_steps_to_take():
    async with running(dev=False, releases={"n3": OLD}) as world:
        before = world.log.entries
        with pytest.raises(Conflict) as caught:
            await submit(world.log, Later(NOW))

        assert caught.value.detail == f"Later needs cluster level 2, but the cluster is at level 1: {STEPS}"
        assert world.log.entries == before


async def test_a_leader_of_an_older_release_gets_no_request_that_it_cannot_read():
    async with running(dev=False, leader="n3", releases={"n3": OLD}) as world:
        answer = await world.fetch("PUT", FINISH)

        assert (answer.status, answer.text) == (409, f"the cluster cannot go to level {HIGHEST_LEVEL} yet: {STEPS}")
        assert world.hop.sent == 0


async def test_a_refused_finish_names_the_servers_of_all_earlier_releases():
    async with running(dev=False, releases={"n2": Release("0.2.0", 2), "n3": OLD}) as world:
        assert "upgrade n2 (0.2.0), n3 (0.1.0); then" in (await world.fetch("PUT", FINISH)).text


async def test_the_finish_survives_a_lost_reply_can_be_repeated_and_is_audited():
    releases = {"n3": OLD}
    async with running(dev=False, releases=releases) as world:
        assert (await world.fetch("PUT", FINISH)).status == 409
        releases.clear()
        world.log.lose_next_reply()
        first = await world.fetch("PUT", FINISH, advance=5)
        world.log.links["n2"] = False
        second = await world.fetch("PUT", FINISH)

        assert [json.loads(each.text)["Level"] for each in (first, second)] == [HIGHEST_LEVEL] * 2
        assert [type(each) for each in world.log.applied()].count(RaiseLevel) == 1
        assert "Raise level" in (await world.fetch("GET", "/v1/operator/audit")).text


async def test_a_backup_of_a_higher_level_is_refused_before_its_first_piece():
    async with running() as newer:
        backup = b"".join(await newer.node.backups.save(newer.log.state))
    async with running(dev=False, releases={"n3": OLD}) as world:
        before = world.log.entries
        answer = await world.fetch("PUT", "/v1/snapshot", body=backup)

        assert (answer.status, STEPS in answer.text) == (409, True)
        assert world.log.entries == before


def test_apply_refuses_a_piece_of_a_higher_level_like_a_release_that_cannot_read_it():
    state = initialized()
    after, result = apply(state, restores(applied(state, RaiseLevel(NOW, 2)))[0])

    assert after is state
    assert isinstance(result, Refused)


def test_neither_a_restore_nor_a_command_lowers_the_level():
    raised = applied(initialized(), RaiseLevel(NOW, 2))

    assert applied(raised, *restores(initialized())).level == 2
    assert apply(raised, RaiseLevel(NOW, 1))[0] is raised


@pytest.mark.parametrize("version", [1, 99])
def test_a_state_of_another_version_is_not_called_damaged(version):
    with pytest.raises(Corrupt, match=r"; run the caserver version that wrote it$"):
        decode_state(b'["caserver-state",%d]\n["another end"]\n' % version)


def with_member(frame):
    return b'{"planted":1,' + frame[1:]


@pytest.mark.parametrize("direction", ["alter_request", "alter_answer"])
async def test_an_unreadable_frame_is_a_503_and_makes_the_server_not_ready_for_a_while(direction):
    async with running(dev=False, leader="n2", releases={"n2": Release("9.0.0", 2)}) as world:
        setattr(world.hop, direction, with_member)
        for path in ("/v1/connect/ca/roots", "/v1/agent/connect/ca/leaf/web", "/v1/status/ready"):
            answer = await world.fetch("GET", path)
            assert answer.status == 503
            assert f"n2 runs caserver 9.0.0, this server runs {release()}" in answer.text
        change = await world.fetch("PUT", "/v1/connect/ca/rotate", advance=60)
        assert (change.status, change.text.startswith("outcome unknown")) == (503, True)

        await world.clock.advance(UNREADABLE_FOR)
        assert (await world.fetch("GET", "/v1/status/ready")).status == 200


async def test_a_value_that_fits_no_frame_does_not_make_the_server_unready():
    async with running(dev=False, leader="n2") as world:
        with pytest.raises(InvalidRequest):
            await world.node.leader.execute(Caller(), CreateToken("a", Secret("s"), TokenFields(description=1)))  # type: ignore[arg-type]

        assert world.node.ready().ready
