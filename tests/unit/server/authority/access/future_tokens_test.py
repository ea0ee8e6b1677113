"""Tokens and join tokens from the future end after one more lifetime."""

from math import inf

import pytest
from msgspec.structs import replace

from caserver.server.authority.access.future_tokens import FutureTokens
from caserver.server.authority.clock_guard import LIMIT
from caserver.server.state.stored.commands import DeleteToken, SetHost, SetToken
from caserver.server.state.stored.login import Host
from tests.testkit.builders.acl_states import token
from tests.testkit.rigs.gate import Rig

YEAR = 365 * 86400


class Leader(Rig):
    def __init__(self):
        super().__init__()
        self.future = FutureTokens(self.log, self.clock)

    def create(self, name, lifetime, *, ahead=YEAR):
        at, request_id = self.now + int(ahead), f"create {self.log.state.index}"
        if name.startswith("host"):
            command = SetHost(request_id, at, Host(name, "", ("web",), name.encode(), at, at + lifetime), b"", 0)
        else:
            command = SetToken(request_id, at, replace(token(name), created_at=at, expires_at=at + lifetime), 0)
        self.log.commit(command)

    async def valid_after(self, seconds):
        await self.clock.advance(seconds)
        while await self.future.step():
            pass
        acl, now = self.log.state.acl, self.clock.now().timestamp()
        items = {**acl.tokens, **{each.id: each for each in acl.hosts.values()}}
        return {name for name, each in items.items() if each.expires_at and each.expires_at > now}


async def test_each_one_ends_after_its_own_lifetime_also_if_it_is_found_again():
    leader = Leader()
    for name, lifetime in (("long", 300), ("host", 200), ("short", 100), ("also short", 100)):
        leader.create(name, lifetime)
    await leader.clock.advance(5)
    leader.future.search()

    assert await leader.valid_after(99.5) == {"long", "host", "short", "also short"}
    leader.future.search()
    assert await leader.valid_after(0.5) == {"long", "host"}
    assert await leader.valid_after(100) == {"long"}
    assert (await leader.valid_after(100), leader.future.remaining) == (set(), inf)


@pytest.mark.parametrize(("ahead", "remaining"), [(-YEAR, inf), (LIMIT, inf), (LIMIT + 1, 100)])
def test_a_small_difference_of_the_clocks_is_not_the_future(ahead, remaining):
    leader = Leader()
    leader.create("token", 100, ahead=ahead)

    leader.future.search()

    assert leader.future.remaining == remaining


async def test_a_new_token_with_the_same_accessor_id_stays():
    leader = Leader()
    leader.create("token", 100)
    leader.future.search()
    leader.log.commit(DeleteToken("delete", leader.now, "token"))
    leader.create("token", 300, ahead=0)

    assert await leader.valid_after(100) == {"token"}
