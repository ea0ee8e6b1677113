"""A revoked machine or a barred subject gets nothing with any JWT, until an operator readmits it."""

import asyncio
import time

import pytest
import pytest_asyncio
from immutables import Map
from msgspec.structs import replace

from caserver.server.acl.machines.principals import Explained, require_unbarred
from caserver.server.holders.deleted import DeletedCallers
from caserver.server.holders.identity import holder_of, read_holder
from caserver.server.state.machine.apply import apply
from caserver.server.state.machine.removals import BARS_MAX, bars_of, removals_of, with_removals
from caserver.server.state.machine.state_machine import CAStateMachine
from caserver.server.state.stored.commands import BeginRevocation, SetHost
from caserver.server.state.stored.login import Bar, Principal
from caserver.server.state.stored.machine_commands import AddBar
from caserver.server.state.stored.model import Stolen
from caserver.server.state.stored.results import Refused
from tests.testkit.api.acl_world import get, made_token, put, secret_of
from tests.testkit.api.hosts import YEAR, hosts
from tests.testkit.api.logging_in import LEAF
from tests.testkit.api.machines import (
    bars,
    delete,
    join,
    joined,
    jwt_of,
    log_in,
    prove,
    put_method,
    readmit,
    restore,
    restore_plan,
    save,
    set_up,
)
from tests.testkit.api.revoking import fleet_of, read
from tests.testkit.builders import jwts


@pytest_asyncio.fixture
async def fleet():
    async with fleet_of() as found:
        await set_up(found.world)
        await set_up(found.world, "logins", MachineClaim=None)
        yield found


@pytest.fixture
def world(fleet):
    return fleet.world


async def ways_in(world, machine="vm-1", **claims):
    """Return the statuses of both logins and of a join."""
    jwt = jwt_of(world, machine, **claims)
    return [
        each.status for each in (await log_in(world, jwt), await log_in(world, jwt, "logins"), await join(world, jwt))
    ]


async def has_access(world, token):
    return (await get(world, LEAF + "web", token["SecretID"])).status == 200


@pytest.mark.parametrize("how", ["revoke", "delete"])
async def test_a_revoked_or_deleted_machine_stays_out_and_others_of_its_role_do_not(fleet, world, how):
    earlier = [read(await log_in(world, jwt_of(world), each)) for each in ("cloud", "logins")]
    honest = read(await log_in(world, jwt_of(world, "vm-2")))
    key, _, host = await joined(world)

    read(await (fleet.ask({"host": host.name}) if how == "revoke" else delete(world, f"host/{host.id}")))

    assert ((await prove(world, key)).status, await ways_in(world)) == (403, [403] * 3)
    assert [await has_access(world, each) for each in (*earlier, honest)] == [False, False, True]
    assert await ways_in(world, "vm-2") == [200] * 3
    assert "an operator has barred cloud-vm-1" in (await join(world, jwt_of(world))).text


async def test_a_bar_ends_no_login_of_another_issuer(fleet, world):
    await set_up(world, "other", BoundIssuer="https://other.test", MachineClaim=None)
    jwt = jwt_of(world, iss="https://other.test")
    token, (_, _, host) = read(await log_in(world, jwt, "other")), await joined(world)

    report = read(await fleet.ask({"host": host.name}))

    assert [await has_access(world, token), (await log_in(world, jwt, "other")).status] == [True, 200]
    assert "Block all JWTs of vm-1 at cloud, logins, until `caserver readmit`." in report["Steps"]
    assert any("lack the claim /platform/machine: logins." in each for each in report["Warnings"])


async def test_a_bar_outlasts_its_auth_method_and_the_spelling_of_its_claim(fleet, world):
    read(await put_method(world, MachineClaim="/vm"))
    read(await join(world, jwt_of(world, vm="vm-1")))
    read(await fleet.ask({"host": "cloud-vm-1"}))
    read(await delete(world, "auth-method/cloud"))
    await set_up(world, "new", MachineClaim="vm")

    assert [(await join(world, jwt_of(world, vm=each), method="new")).status for each in ("vm-1", "vm-2")] == [403, 200]


async def test_the_revocation_of_a_pruned_host_says_that_it_bars_no_machine(fleet, world):
    (_, _, pruned), (_, _, present) = await joined(world), await joined(world, "vm-2")
    read(await delete(world, f"host/{pruned.id}?rejoin"))

    reports = [read(await fleet.ask({"host": each.id})) for each in (pruned, present, present)]

    assert ["bars no machine" in str(each["Warnings"]) for each in reports] == [True, False, False]


async def test_a_plan_bars_nobody(fleet, world):
    key, _, host = await joined(world)

    plan = read(await fleet.ask({"host": host.name, "plan": "true"}))

    assert any(each.startswith("Block all JWTs") for each in plan["Steps"])
    assert (await bars(world), (await prove(world, key)).status) == ([], 200)


async def test_a_readmitted_machine_needs_a_new_jwt_and_a_new_key(fleet, world):
    key, _, host = await joined(world)
    read(await fleet.ask({"host": host.name}))
    stolen, undated = jwt_of(world), jwt_of(world, iat=None)
    await world.clock.advance(1)

    await readmit(world)

    refused = [await join(world, stolen), await log_in(world, undated, "logins"), await join(world, jwt_of(world), key)]
    assert [each.status for each in refused] == [403] * 3
    assert "from before the readmission" in refused[0].text
    assert await ways_in(world) == [200] * 3


async def test_a_second_readmission_repairs_one_by_a_wrong_clock(world):
    read(await delete(world, f"host/{(await joined(world))[2].id}"))
    world.clock.set_wall(YEAR)
    await world.clock.advance(3600)  # until the leader believes its clock
    await readmit(world)
    world.clock.set_wall(-YEAR)
    await world.clock.advance(3600)
    assert "repeat `caserver readmit`" in (await join(world, jwt_of(world))).text

    await readmit(world)

    assert (await join(world, jwt_of(world))).status == 200


async def test_a_leader_whose_clock_has_jumped_back_readmits_nobody(world):
    read(await delete(world, f"host/{(await joined(world))[2].id}"))
    (bar,) = await bars(world)
    world.clock.set_wall(-3600)  # a readmission at this time would accept the stolen JWTs

    answer = await delete(world, f"bar/{bar['ID']}")

    assert ("clock" in answer.text, await bars(world)) == (True, [bar])


async def test_only_a_management_token_readmits(world):
    read(await delete(world, f"host/{(await joined(world))[2].id}"))
    (bar,), token = await bars(world), await secret_of(world, 'acl = "read"\noperator = "write"')

    refused = await world.fetch("DELETE", f"/v1/acl/bar/{bar['ID']}", {"X-Consul-Token": token})

    assert [refused.status, (await delete(world, "bar/unknown")).status, await ways_in(world)] == [403, 404, [403] * 3]


@pytest.mark.slow
@pytest.mark.parametrize("saved", ["before the method", "before the join", "after the join"])
async def test_no_restore_lets_a_revoked_machine_in(fleet, world, saved):
    read(await put_method(world, MachineClaim=None))
    backups = {"before the method": await save(world)}
    read(await put_method(world))
    token = read(await log_in(world, jwt_of(world)))
    backups["before the join"] = await save(world)
    key, _, host = await joined(world)
    backups["after the join"] = await save(world)
    await fleet.revoke({"host": host.name})

    for _ in range(2):
        await restore(world, backups[saved])

        assert [(await prove(world, key)).status, await ways_in(world)] == [403, [403] * 3]
        assert not await has_access(world, token)


async def test_a_restore_keeps_a_readmission_of_the_cluster_but_takes_none_from_a_backup(world):
    read(await delete(world, f"host/{(await joined(world))[2].id}"))
    barred = await save(world)
    await readmit(world)
    key, _, host = await joined(world)
    readmitted = await save(world)

    await restore(world, barred)
    assert (await prove(world, key)).status == 200
    read(await delete(world, f"host/{host.id}"))
    await restore(world, readmitted)
    assert [(await prove(world, key)).status, await ways_in(world)] == [403, [403] * 3]


async def test_a_backup_from_between_two_bars_brings_no_login_back(world):
    read(await delete(world, f"host/{(await joined(world))[2].id}"))
    await readmit(world)
    token = read(await log_in(world, jwt_of(world)))
    backup = await save(world)
    read(await delete(world, f"host/{(await joined(world))[2].id}"))

    await restore(world, backup)

    assert not await has_access(world, token)


async def test_a_backup_brings_its_bars_into_a_cluster_that_has_the_machine(world):
    earlier = await save(world)
    read(await delete(world, f"host/{(await joined(world))[2].id}"))
    later = await save(world)
    async with fleet_of() as new:
        await restore(new.world, earlier)
        key, _, _ = await joined(new.world)

        assert "the snapshot bars these machines or subjects: cloud-vm-1" in str(await restore_plan(new.world, later))
        await restore(new.world, later)

        assert [(await prove(new.world, key)).status, await ways_in(new.world)] == [403, [403] * 3]


async def test_a_thief_who_logs_in_all_the_time_keeps_no_token(world):
    _, _, host = await joined(world)
    jwt = jwt_of(world)

    _, *logins = await asyncio.gather(
        delete(world, f"host/{host.id}"), *(log_in(world, jwt, "logins") for _ in range(9))
    )

    assert any(each.auth_method == "logins" for each in world.log.state.acl.tokens.values()), "no login was overtaken"
    assert not any([await has_access(world, read(each)) for each in logins if each.status == 200])


async def test_the_state_refuses_a_join_that_was_decided_before_a_bar(world):
    before = world.log.state
    _, _, host = await joined(world)
    command = next(each for each, _ in world.log.entries if isinstance(each, SetHost))
    barred = with_removals(before, replace(removals_of(before), bars=Map({host.principal: Bar("", 1)})))

    assert [isinstance(apply(each, command)[1], Refused) for each in (before, barred)] == [False, True]


async def test_machines_whose_ids_differ_only_in_case_are_two_machines(world):
    read(await delete(world, f"host/{(await joined(world))[2].id}"))

    assert [await ways_in(world, "vm-1"), await ways_in(world, "VM-1")] == [[403] * 3, [200] * 3]


# The subject of a login


@pytest.mark.slow
async def test_a_barred_subject_gets_a_further_revocation_only_after_a_further_deletion(fleet, world):
    query = {"accessor-id": read(await log_in(world, jwt_of(world), "logins"))["AccessorID"], "bar": "true"}
    await fleet.revoke(query)
    thief = await fleet.host("web-1")
    stolen = thief.chain

    await fleet.revoke(query)
    assert await fleet.accepts(stolen)

    read(await delete(world, f"host/{thief.id}"))
    await fleet.revoke(query)
    assert not await fleet.accepts(stolen)


@pytest.mark.slow
async def test_the_revocation_of_a_login_says_that_its_subject_returns_and_how_to_bar_it(fleet, world):
    stolen = read(await log_in(world, jwt_of(world), "logins"))["AccessorID"]

    report = await fleet.revoke({"accessor-id": stolen})
    again, root = read(await log_in(world, jwt_of(world), "logins")), fleet.state.active_root.id

    (warning,) = (each for each in report["Warnings"] if "its subject system:web can log in again" in each)
    assert warning.endswith(f"a whole role, run: caserver revoke -accessor-id={stolen} -bar")
    assert await bars(world) == []

    report = await fleet.revoke({"accessor-id": stolen, "bar": "true"})

    assert fleet.state.root(root) is None  # the thief may have leaves under it
    assert not any("can log in again" in each for each in report["Warnings"])
    assert [await has_access(world, again), await ways_in(world, "vm-2")] == [False, [403] * 3]
    assert await ways_in(world, sub="system:db") == [200] * 3


@pytest.mark.slow
@pytest.mark.parametrize(("subject", "name"), [("bob", ""), ("bob at home", ""), ("bob on call", "pod-1")])
async def test_a_revocation_waits_for_the_holders_of_a_subject_until_it_is_barred(fleet, world, subject, name):
    tokens = [read(await log_in(world, jwt_of(world, sub=each), "logins")) for each in (subject, f"{subject} 2")]
    thief, honest = [
        await fleet.reporting(await fleet.holder("web", each["SecretID"], each["AccessorID"]), name=name)
        for each in tokens
    ]
    thief.is_running = honest.is_running = False

    def awaited(report):
        return {each["Holder"].startswith(f"login logins/{subject} 2 ") for each in report["Behind"]}

    assert awaited(await fleet.revoke({"accessor-id": thief.id})) == {False, True}
    assert awaited(await fleet.revoke({"accessor-id": thief.id, "bar": "true"})) == {True}


@pytest.mark.slow
@pytest.mark.parametrize("how", ["-bar", "-bar -dry-run", "barred add"])
async def test_a_revocation_names_the_barred_logins_that_it_does_not_wait_for(fleet, world, how):
    stolen, honest = [read(await log_in(world, jwt_of(world, each), "logins")) for each in ("vm-1", "vm-2")]
    await fleet.reporting(await fleet.holder("web", honest["SecretID"], honest["AccessorID"]))
    query = {"accessor-id": stolen["AccessorID"], "bar": "true"}
    if how == "barred add":
        read(await add_bar(world, "system:web", "logins"))
        query = {"host": (await fleet.host("thief")).id}

    report = read(await fleet.ask(query | {"plan": "true"})) if "-dry-run" in how else await fleet.revoke(query)

    named = [each.rpartition(": ")[2] for each in report["Warnings"] if "barred logins" in each]
    assert (report["HoldersBehind"], named) == (0, ["logins/system:web"])


@pytest.mark.slow
@pytest.mark.parametrize("bar", ["another claim", "another issuer", "ended"])
async def test_a_revocation_waits_for_a_login_whose_value_is_in_a_bar_that_does_not_refuse_it(fleet, world, bar):
    await set_up(world, "other", BoundIssuer="https://other.test", MachineClaim=None)
    read(await add_bar(world, "42", {"another claim": "cloud", "another issuer": "other", "ended": "logins"}[bar]))
    if bar == "ended":
        await readmit(world)
    token = read(await log_in(world, jwt_of(world, sub="42"), "logins"))
    honest = await fleet.reporting(await fleet.holder("web", token["SecretID"], token["AccessorID"]))
    honest.is_running = False

    assert (await fleet.revoke({"host": (await fleet.host("thief")).id}))["HoldersBehind"] == 1


@pytest.mark.slow
async def test_a_revocation_does_not_wait_for_a_login_of_a_barred_machine(fleet, world):
    read(await put_method(world, MachineClaim="/vm"))
    token = read(await log_in(world, jwt_of(world, vm="vm-1")))
    thief = await fleet.reporting(await fleet.holder("web", token["SecretID"], token["AccessorID"]))
    thief.is_running = False

    assert (await fleet.revoke({"accessor-id": thief.id, "bar": "true"}))["RootIDs"] == []


@pytest.mark.parametrize("address", ["10.0.0.1", "::1 of ca1", "user 1000", "user 1000 of ca1"])
async def test_a_barred_login_is_known_at_every_kind_of_address(world, address):
    token = read(await log_in(world, jwt_of(world), "logins"))
    holder = holder_of(world.log.state.acl.tokens[token["AccessorID"]], address)

    read(await add_bar(world, "system:web", "logins"))

    assert DeletedCallers(world.log.state).has(read_holder(holder), 1)


async def test_a_repeated_bar_continues_the_revocation(fleet, world):
    query = {"accessor-id": read(await log_in(world, jwt_of(world), "logins"))["AccessorID"], "bar": "true"}

    reports = [read(await fleet.ask(query)) for _ in range(2)]

    assert (len(fleet.state.roots), reports[1]["Steps"], len(reports[1]["Stolen"])) == (2, [], 1)
    assert any("hosts that have joined with cloud keep working" in each for each in reports[0]["Warnings"])


async def test_the_bar_of_a_machines_login_spares_its_role(fleet, world):
    stolen = read(await log_in(world, jwt_of(world)))["AccessorID"]

    read(await fleet.ask({"accessor-id": stolen, "bar": "true"}))

    assert [await ways_in(world), await ways_in(world, "vm-2")] == [[403] * 3, [200] * 3]


async def test_a_long_subject_is_barred_too(fleet, world):
    stolen = read(await log_in(world, jwt_of(world, sub="s" * 900), "logins"))["AccessorID"]

    read(await fleet.ask({"accessor-id": stolen, "bar": "true"}))

    assert await ways_in(world, sub="s" * 900) == [403] * 3


async def test_a_bar_that_would_not_keep_the_thief_out_is_refused(fleet, world):
    operator, nameless = await made_token(world), read(await log_in(world, jwt_of(world, sub=None), "logins"))
    before_join = read(await log_in(world, jwt_of(world)))
    of_host = read(await join(world, jwt_of(world)))

    answers = [
        await fleet.ask({"accessor-id": each["AccessorID"], "bar": "true"})
        for each in (operator, nameless, of_host, before_join)
    ]
    answers.append(await fleet.ask({"host": "cloud-vm-1", "bar": "true"}))

    assert ([each.status for each in answers], len(fleet.state.roots), await bars(world)) == ([400] * 5, 1, [])
    assert answers[3].text.endswith("revoke -host=cloud-vm-1")


async def test_the_state_refuses_the_bar_of_a_login_whose_machine_has_joined_meanwhile(world):
    _, _, host = await joined(world)
    state, stolen = world.log.state, Stolen("token", "id", login=host.principal, bars_login=True)

    after, result = apply(state, BeginRevocation("r", 1, state.roots_index, stolen, ()))

    assert (after, type(result)) == (state, Refused)


async def test_the_revocation_of_a_hosts_token_names_the_host(fleet, world):
    token = read(await join(world, jwt_of(world)))

    report = read(await fleet.ask({"accessor-id": token["AccessorID"]}))

    assert any("the host cloud-vm-1, which can log in again with its key" in each for each in report["Warnings"])


# A bar by name


async def add_bar(world, value, method="cloud"):
    return await put(world, "/v1/acl/bar", {"AuthMethod": method, "Value": value})


async def test_a_machine_without_a_host_and_a_subject_are_barred_by_their_values(world):
    read(await delete(world, f"host/{(await joined(world))[2].id}?rejoin"))
    token, backup = read(await log_in(world, jwt_of(world))), await save(world)

    read(await add_bar(world, "vm-1"))
    read(await add_bar(world, "system:db", "logins"))
    assert not await has_access(world, token)
    await restore(world, backup)

    assert [await ways_in(world), await ways_in(world, "vm-2", sub="system:db")] == [[403] * 3] * 2
    assert [await has_access(world, token), await ways_in(world, "vm-2")] == [False, [200] * 3]


async def test_a_bar_by_value_holds_for_each_spelling_of_the_claim(world):
    read(await put_method(world, MachineClaim="/sub"))

    read(await add_bar(world, "vm-1"))

    assert "has barred" in (await join(world, jwt_of(world, sub="vm-1"))).text


async def test_a_machine_that_is_barred_again_by_its_value_keeps_its_name(world):
    read(await delete(world, f"host/{(await joined(world))[2].id}"))
    await readmit(world)

    read(await add_bar(world, "vm-1"))

    assert "an operator has barred cloud-vm-1" in (await join(world, jwt_of(world))).text


async def test_a_bar_by_name_that_would_keep_nobody_out_is_refused(world):
    _, _, host = await joined(world)

    answers = [await add_bar(world, *each) for each in (("vm-1",), ("",), ("vm-2 ",), ("x" * 1001,), ("vm-2", "none"))]

    assert ([each.status for each in answers], await bars(world)) == ([409, 400, 400, 400, 404], [])
    assert answers[0].text.endswith("revoke -host=cloud-vm-1")
    assert isinstance(apply(world.log.state, AddBar("r", 1, host.principal))[1], Refused)


# Limits


def test_a_jwt_with_a_long_list_does_not_hold_up_the_leader():
    claims, began = {"iss": jwts.ISSUER, "groups": list(range(10_000))}, time.process_time()

    with pytest.raises(Explained):
        require_unbarred(claims, {Principal(jwts.ISSUER, "/groups/0", "0"): Bar("", 1)})

    assert time.process_time() - began < 2  # 0.05 s; a lookup for each item takes ten seconds


def with_many(state, readmitted):
    many = {
        Principal(jwts.ISSUER, "sub", str(n)): Bar("", 1, n + 1 if n < readmitted else None) for n in range(BARS_MAX)
    }
    return with_removals(state, replace(removals_of(state), bars=Map(many)))


async def test_at_the_limit_only_readmissions_are_forgotten(world):
    state = with_many(world.log.state, readmitted=2)
    more = bars_of(state).update({Principal("", "sub", str(n)): Bar("", 2) for n in range(3)})

    kept = bars_of(with_removals(state, replace(removals_of(state), bars=more)))

    assert (len(kept), {each.readmitted_at for each in kept.values()}) == (BARS_MAX + 1, {None})


async def test_at_the_limit_a_deletion_is_refused_but_a_revocation_is_not(fleet, world):
    (_, _, first), (_, _, second) = await joined(world), await joined(world, "vm-2")
    world.log._shared.machine = CAStateMachine(with_many(world.log.state, readmitted=0))
    read(await put_method(world))  # shows that state

    answers = [await delete(world, f"host/{first.id}{query}") for query in ("", "?rejoin")]
    assert (await add_bar(world, "vm-3")).status == 409

    assert [each.status for each in (*answers, await fleet.ask({"host": second.id}))] == [409, 200, 200]
    assert (await hosts(world), await ways_in(world, "vm-2")) == ([], [403] * 3)
