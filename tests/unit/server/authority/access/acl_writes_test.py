"""The routine logins of a large fleet share their commits."""

import asyncio
from uuid import uuid4

import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from caserver.common.environment import epoch_seconds
from caserver.common.text.fields import Secret
from caserver.errors import PermissionDenied
from caserver.pki.host_proof import make_proof
from caserver.server.authority.access.gathering import GATHER, GATHER_FROM
from caserver.server.operations.login import CreateJoinToken, Join, RemoveHost, UpdateHost
from tests.testkit.builders.fleets import leader_with, with_fleet


class Host:
    def __init__(self, leader):
        self.leader, self.id, self.join_token = leader, str(uuid4()), Secret(str(uuid4()))
        self.key, self.at = ec.generate_private_key(ec.SECP256R1()), epoch_seconds(leader.clock)

    async def joined(self):
        await self.leader.ask(CreateJoinToken(self.id, self.join_token, ("web",), "", 600))
        await self.log_in()
        return self

    def log_in(self):
        self.at += 1
        self.proof = Secret(make_proof(self.key, self.at))
        return self.repeat_proof()

    def repeat_proof(self):
        request = Join(self.proof, self.join_token, str(uuid4()), Secret(str(uuid4())))
        return asyncio.create_task(self.leader.ask(request))


async def hosts_in_fleet(size):
    leader = await leader_with(lambda acl, now: with_fleet(acl, size, now))
    return leader, await Host(leader).joined(), await Host(leader).joined()


async def test_a_later_login_is_committed_with_the_one_that_waits():
    leader, one, other = await hosts_in_fleet(GATHER_FROM)

    for _ in range(2):
        index, first = leader.log.state.index, one.log_in()
        await leader.clock.advance(GATHER / 2)
        second = other.log_in()
        await leader.clock.advance(GATHER / 4)
        assert leader.log.state.index == index
        await leader.clock.advance(GATHER / 4)
        assert [each.result().token.subject for each in (first, second)] == [one.id, other.id]


async def test_in_a_small_fleet_no_login_waits():
    leader, one, _ = await hosts_in_fleet(GATHER_FROM - 3)

    login = one.log_in()
    await leader.clock.advance(0)

    assert login.done()


async def test_a_caller_that_leaves_does_not_end_the_login_of_another():
    leader, one, other = await hosts_in_fleet(GATHER_FROM)
    first, second = one.log_in(), other.log_in()
    await leader.clock.advance(0)

    first.cancel()
    await leader.clock.advance(GATHER)

    assert second.result().token.subject == other.id


async def test_changes_of_an_operator_do_not_wait_and_count_for_a_login_that_does():
    leader, deleted, changed = await hosts_in_fleet(GATHER_FROM)
    first, second = deleted.log_in(), changed.log_in()
    await leader.clock.advance(0)

    changes = RemoveHost(deleted.id), UpdateHost(changed.id, name=None, services=("db",), description=None)
    writes = asyncio.gather(*map(leader.ask, changes))
    await leader.clock.advance(0)
    assert writes.done()
    await leader.clock.advance(2 * GATHER)

    with pytest.raises(PermissionDenied):
        first.result()
    assert [each.service for each in second.result().token.service_identities] == ["db"]


async def test_copies_of_a_proof_that_waits_do_not_reach_the_log():
    leader, one, _ = await hosts_in_fleet(GATHER_FROM)
    index, first = leader.log.state.index, one.log_in()
    await leader.clock.advance(GATHER / 2)

    copies = asyncio.gather(*(one.repeat_proof() for _ in range(20)), return_exceptions=True)
    await leader.clock.advance(4 * GATHER)

    assert first.result().token.subject == one.id
    assert ({*map(type, copies.result())}, leader.log.state.index) == ({PermissionDenied}, index + 1)


@pytest.mark.parametrize("first_leaves", [False, True])
async def test_a_further_login_of_a_host_follows_the_one_that_waits(first_leaves):
    leader, one, _ = await hosts_in_fleet(GATHER_FROM)
    first, second = one.log_in(), one.log_in()
    await leader.clock.advance(0)

    if first_leaves:
        first.cancel()
    await leader.clock.advance(2 * GATHER)

    assert second.result().token.subject == one.id
