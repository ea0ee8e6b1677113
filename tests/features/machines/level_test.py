"""Below cluster level 4, a follower neither sends nor stores anything about machines, because release 0.3.0 may lead."""

import pytest_asyncio

from caserver.server.internode.releases import Release
from caserver.server.node.frames import decode_request
from caserver.server.operations.login import RemoveHost
from tests.testkit.api.acl_world import guarded, put
from tests.testkit.api.logging_in import post
from tests.testkit.api.machines import bars, delete, join, jwt_of, log_in, put_method, set_up
from tests.testkit.api.revoking import REVOKE, Fleet, read
from tests.testkit.judges.leaks import leaks


@pytest_asyncio.fixture
async def world():
    async with guarded(dev=False, node="n2", releases={"n1": Release("0.3.0", 3)}) as found:
        await set_up(found, MachineClaim=None)
        yield found


def recorded(world):
    """Return the list that gets the frames for the leader from now on."""
    frames = []
    world.hop.alter_request = lambda frame: frames.append(frame) or frame
    return frames


async def test_requests_about_machines_are_refused_before_they_are_forwarded(world):
    stolen, host = read(await log_in(world, jwt_of(world)))["AccessorID"], await Fleet(world).host("web-1")
    frames = recorded(world)

    answers = [
        await put_method(world),
        await put(world, f"{REVOKE}?accessor-id={stolen}&bar"),
        await post(world, "/v1/acl/leave", token=host.token),
        await put(world, "/v1/acl/bar", {"AuthMethod": "cloud", "Value": "vm-1"}),
        await delete(world, "bar/any"),
    ]

    assert [(each.status, "needs cluster level 4" in each.text) for each in answers] == [(409, True)] * 5
    assert frames == []
    assert await bars(world) == []


async def test_a_join_is_forwarded_without_its_jwt_and_refused(world):
    frames, jwt = recorded(world), jwt_of(world)

    assert (await join(world, jwt)).status == 403

    assert (len(frames), bool(leaks(frames[0], jwt))) == (1, False)


async def test_a_deletion_with_rejoin_is_an_ordinary_deletion(world):
    host = await Fleet(world).host("web-1")
    frames = recorded(world)

    read(await delete(world, f"host/{host.id}?rejoin"))

    assert [decode_request(each)[1] for each in frames] == [RemoveHost(host.id)]


async def test_the_revocation_of_a_login_stores_no_subject_and_names_the_upgrade(world):
    stolen = read(await log_in(world, jwt_of(world)))["AccessorID"]

    report = read(await put(world, f"{REVOKE}?accessor-id={stolen}"))

    assert [bool(each.login) for each in world.log.state.revocation.stolen] == [False]
    assert any("can log in again" in each and "upgrade finish" in each for each in report["Warnings"])
