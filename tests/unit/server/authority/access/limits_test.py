"""The limits of hosts, tokens and policies on the leader, and the work that one host causes."""

import asyncio
import io
import sys
from uuid import uuid4

import pytest
from immutables import Map
from msgspec.json import encode
from msgspec.structs import replace

from caserver.common.environment import epoch_seconds
from caserver.common.text.fields import Secret
from caserver.errors import Conflict, InvalidRequest, RateLimited
from caserver.pki.granted_names import NAMES_LENGTH_MAX, SERVICE_NAMES_MAX
from caserver.pki.host_proof import make_proof
from caserver.server.acl.permissions import Caller
from caserver.server.authority.access import limits
from caserver.server.authority.access.gathering import GATHER
from caserver.server.authority.grants.services import SERVICES_MAX
from caserver.server.keys.bootstrap_secret import BootstrapSecret
from caserver.server.node import archive
from caserver.server.operations.acl import (
    BootstrapACL,
    CreatePolicy,
    CreateToken,
    PolicyFields,
    RemoveToken,
    TokenFields,
    UpdateToken,
)
from caserver.server.operations.login import CreateBindingRule, CreateJoinToken, Join, LogIn, PutAuthMethod, RemoveHost
from caserver.server.state.machine.codec import decode_state, encode_state
from caserver.server.state.stored.acl import (
    ACLState,
    ServiceIdentity,
    host_token_size,
    stored_size,
    with_hosts,
    with_tokens,
)
from caserver.server.state.stored.commands import ExpireLeaves, SetToken
from caserver.server.state.views.lifecycle import EXPIRED_AT_ONCE, expiry_step
from tests.sim.service_logins import CONFIG
from tests.testkit.builders import jwts
from tests.testkit.builders.acl_states import auth_method, binding_rule, check_derived, host, policy, token
from tests.testkit.builders.fleets import leader_with, with_fleet
from tests.testkit.keys import private_key
from tests.testkit.rigs.nodes import KEYRING

LONG = "x" * 60_000
FULL = r"the cluster is full: \d+ hosts and \d+ tokens take \d+ of 128 MiB; delete unused hosts and tokens"


def fresh():
    return str(uuid4()), Secret(str(uuid4()))


def filled(size):
    """Return a function that adds large tokens until hosts and tokens have ``size`` bytes."""

    def fill(acl, _now):
        count = (size - acl.lookup.size) // stored_size(token(fresh()[0], description=LONG)) - 1
        acl = with_tokens(acl, [token(fresh()[0], description=LONG) for _ in range(count)])
        last = token(fresh()[0])
        return with_tokens(acl, [replace(last, description="x" * (size - acl.lookup.size - stored_size(last)))])

    return fill


def join_token(services=("web",), description=""):
    return CreateJoinToken(*fresh(), services, description, 600)


async def prove(leader, created, seconds=0):
    proof = make_proof(private_key("ec-256"), epoch_seconds(leader.clock) + seconds)
    return (await leader.ask(Join(Secret(proof), created.secret, *fresh()))).token


async def with_method(leader):
    await leader.ask(PutAuthMethod(replace(auth_method(), config=CONFIG), "jwt"))
    await leader.ask(CreateBindingRule(binding_rule()))


def login(subject):
    return LogIn("m1", Secret(jwts.sign(jwts.claims_at(0, exp=2**33, sub=subject))), {}, *fresh())


def tokens_of(leader, created):
    return {each for each in leader.log.state.acl.tokens.values() if each.subject == created.host_id}


def test_the_limits_leave_room_in_a_backup_for_a_full_ledger_and_all_grants_with_names_of_200_bytes() -> None:
    ledger = 100_000 * (200 + 80)
    grants = SERVICES_MAX * ((SERVICE_NAMES_MAX + 1) * (200 + 20) + NAMES_LENGTH_MAX)  # each claim names its service
    rest = 2 << 20
    assert limits.RENEWALS_MAX + limits.RULES_MAX + ledger + grants + rest < archive.STATE_MAX


def test_100_000_usual_hosts_fit_and_90_000_cause_no_warning():
    size = with_fleet(ACLState(), 1000, 1_800_000_000).lookup.size

    assert (100 * size < limits.SIZE_MAX, 90 * size < limits.SIZE_NEAR) == (True, True)


@pytest.mark.parametrize("services", [("a",), tuple(f"{number:0256}" for number in range(100))])
async def test_a_host_and_its_token_are_never_larger_than_they_are_counted(services):
    leader, created = await leader_with(lambda acl, _: acl), join_token(services, "\x01é" * 512)
    waiting = (await leader.ask(created)).host
    issued, old = await prove(leader, created), {"create_index": 10**12, "modify_index": 10**12}

    for each in (waiting, leader.log.state.acl.host(created.host_id)):
        assert len(encode(replace(each, **old))) < stored_size(replace(waiting, contacts=each.contacts))
    assert stored_size(replace(issued, **old)) <= host_token_size(waiting)


async def test_a_full_cluster_refuses_growth_and_serves_those_that_it_knows():
    leader, created = await leader_with(filled(limits.SIZE_MAX - 1700)), join_token()
    await with_method(leader)
    await leader.ask(created)
    await leader.ask(login("known"))
    large = next(each for each in leader.log.state.acl.tokens.values() if each.description == LONG)

    for request in (join_token(), CreateToken(*fresh(), TokenFields(description="x" * 900)), login("new")):
        with pytest.raises(Conflict, match=FULL):
            await leader.ask(request)
    assert "TokensNearLimit" in {each.code for each in leader.server.node.ready().degraded}
    issued = [await prove(leader, created, seconds) for seconds in range(5)]
    assert tokens_of(leader, created) == set(issued[-2:])
    assert leader.log.state.acl.lookup.size <= limits.SIZE_MAX
    await leader.ask(login("known"))
    await leader.ask(RemoveToken(large.accessor_id))
    await leader.ask(join_token())


async def test_a_cluster_above_every_limit_can_be_bootstrapped_and_shrunk():
    leader = await leader_with(filled(limits.RENEWALS_MAX + (1 << 20)))
    large = next(each for each in leader.log.state.acl.tokens.values() if each.description == LONG)
    shown = Caller(request_id="boot", token=BootstrapSecret(KEYRING).next(leader.log.state))

    await leader.server.dispatcher.execute(shown, BootstrapACL(*fresh()))

    assert (await leader.ask(UpdateToken(large.accessor_id, TokenFields()))).token.description == ""


async def test_requests_at_the_same_time_do_not_pass_the_limit_together():
    leader = await leader_with(filled(limits.SIZE_MAX - 5000))

    answers = await asyncio.gather(*(leader.ask(join_token()) for _ in range(20)), return_exceptions=True)

    assert sum(not isinstance(each, Conflict) for each in answers) == len(leader.log.state.acl.hosts) == 4


async def test_a_host_that_asks_all_the_time_loses_its_oldest_tokens():
    leader, created = await leader_with(lambda acl, _: acl), join_token()
    await leader.ask(created)

    issued = [await prove(leader, created, seconds) for seconds in range(-5, limits.HOST_TOKENS_MAX)]

    assert tokens_of(leader, created) == set(issued[5:])
    check_derived(leader.log.state.acl)


async def test_one_subject_gets_a_limited_number_of_tokens():
    held = [replace(token(str(number)), auth_method="M1", subject="busy") for number in range(1999)]
    leader = await leader_with(lambda acl, _: with_tokens(acl, held))
    await with_method(leader)
    await leader.ask(login("busy"))

    with pytest.raises(RateLimited, match="busy has 2000 valid tokens"):
        await leader.ask(login("busy"))
    await leader.ask(login("other"))


def test_a_subject_with_large_tokens_gets_fewer():
    new, *held = (replace(token(str(each), description=LONG), auth_method="M1", subject="busy") for each in range(141))

    with pytest.raises(RateLimited, match="busy has 140 valid tokens"):
        limits.admitted(with_tokens(ACLState(), held), SetToken("r1", 0, new, 0), 0)


async def test_the_logins_of_a_known_subject_have_a_limit_too():
    held = replace(token(), auth_method="M1", subject="busy")
    leader = await leader_with(lambda acl, now: filled(limits.RENEWALS_MAX)(with_tokens(acl, [held]), now))
    await with_method(leader)

    with pytest.raises(Conflict, match=FULL):
        await leader.ask(login("busy"))


@pytest.mark.slow
async def test_a_backup_has_short_lines_however_large_its_items_are():
    def fill(acl, _now):
        acl = replace(acl, policies=Map({name: policy(name, rules=LONG) for name in names}))
        acl = with_hosts(acl, [replace(host(name, credential=name.encode()), services=(LONG,)) for name in names])
        return with_tokens(acl, [token(name, description=LONG) for name in names])

    names = [str(number) for number in range(40)]
    leader = await leader_with(fill)
    state = leader.log.state

    _, encoded = archive.read(io.BytesIO(b"".join(await leader.server.node.backups.save(state))))

    assert max(map(len, encoded.splitlines())) <= 1 << 20  # each piece of a restore copies the unfinished line
    assert decode_state(encoded).acl == state.acl
    assert max(map(len, encode_state(state))) > 2 << 20  # servers compare these bytes with earlier releases


async def test_a_huge_token_and_too_many_policies_are_refused():
    policies = Map({str(number): policy(str(number), rules="x" * (1 << 20)) for number in range(16)})
    leader = await leader_with(lambda acl, _: replace(acl, policies=policies))
    identities = tuple(ServiceIdentity(f"{number:0256}") for number in range(300))

    with pytest.raises(InvalidRequest, match=r"the token has \d+ bytes, the limit is 65536"):
        await leader.ask(CreateToken(*fresh(), TokenFields(service_identities=identities)))
    for request in (
        CreatePolicy(fresh()[0], PolicyFields(name="more")),
        PutAuthMethod(replace(auth_method(), config=CONFIG), "jwt"),
    ):
        with pytest.raises(Conflict, match="would exceed 16 MiB; delete unused ones"):
            await leader.ask(request)


@pytest.mark.slow
async def test_many_expired_tokens_are_removed_in_steps():
    leader = await leader_with(lambda acl, now: with_fleet(acl, 1800, now))
    log, later, counts = leader.log, epoch_seconds(leader.clock) + 7200, []

    while log.state.acl.next_expiry is not None:
        before = len(log.state.acl.tokens)
        log.commit(ExpireLeaves(expiry_step(log.state, later)))
        counts.append(before - len(log.state.acl.tokens))

    assert counts == [EXPIRED_AT_ONCE] * 3 + [600]


@pytest.mark.slow
async def test_the_life_of_a_host_takes_as_many_steps_in_a_large_fleet_as_in_a_small_one():
    async def steps(size):
        leader, created, count = await leader_with(lambda acl, now: with_fleet(acl, size, now + 900)), join_token(), 0
        await with_method(leader)

        def trace(frame, _event, _argument):
            nonlocal count
            count += 1
            return trace if frame.f_globals["__name__"].startswith("caserver.") else None

        former = sys.gettrace()
        sys.settrace(trace)
        try:
            for request in (created, join_token(), login("web")):
                await leader.ask(request)
            await prove(leader, created)
            await asyncio.gather(prove(leader, created, 1), leader.clock.advance(GATHER))
            await leader.ask(RemoveHost(created.host_id))
        finally:
            sys.settrace(former)
        return count

    assert await steps(3000) <= await steps(30) + 1000  # a scan takes several steps for each host
