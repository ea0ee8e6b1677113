"""A JWT makes a machine a host once. From then on, only the key of that host counts."""

import asyncio

import pytest
from structlog.testing import capture_logs

from caserver.server.state.machine.codec import decode_state, encode_state
from tests.testkit.api.acl_world import get, guarded, put, secret_of, stored_by
from tests.testkit.api.hosts import hosts, made, proof
from tests.testkit.api.hosts import join as join_by_token
from tests.testkit.api.logging_in import LEAF, REFUSED, fresh
from tests.testkit.api.machines import (
    CLAIM,
    delete,
    join,
    joined,
    jwt_of,
    log_in,
    prove,
    put_method,
    put_rule,
    restore,
    save,
    set_up,
)
from tests.testkit.api.revoking import new_key, read
from tests.testkit.builders import jwts
from tests.testkit.judges.leaks import leaks


@pytest.mark.parametrize("leader", ["n1", "n2"])
async def test_a_machine_becomes_an_ordinary_host_that_needs_no_further_jwt(leader):
    async with guarded(dev=False, leader=leader) as world:
        await set_up(world)
        read(await put_rule(world, service="metrics"))
        jwt, key = jwt_of(world, "zones/a/vm-1"), new_key()
        read(await join(world, jwt, key))
        read(await delete(world, "auth-method/cloud"))
        (host,) = await hosts(world)
        read(await put(world, f"/v1/acl/host/{host['ID']}", {"Services": ["web", "db"]}))

        token = read(await prove(world, key))["SecretID"]

        assert [(await get(world, LEAF + each, token)).status for each in ("web", "db", "api")] == [200, 200, 403]
        assert (host["Name"], sorted(host["Services"])) == ("cloud-vm-1", ["metrics", "web"])
        assert host["Principal"] == {"Issuer": jwts.ISSUER, "Claim": CLAIM, "Value": "zones/a/vm-1"}
        assert not leaks(stored_by(world), jwt)


async def test_a_copied_jwt_neither_replaces_a_host_nor_logs_in(world):
    await set_up(world, "second", MachineClaim=CLAIM)
    jwt, key = jwt_of(world), new_key()
    token = read(await join(world, jwt, key))["SecretID"]

    refused = [await join(world, jwt), await join(world, jwt, method="second"), await log_in(world, jwt)]
    refused.append(await join(world, jwt_of(world, iat=fresh(world)["iat"] + 1)))

    assert [each.status for each in refused] == [403] * 4
    assert all("caserver hosts delete -rejoin cloud-vm-1" in each.text for each in refused)
    assert [(await get(world, LEAF + "web", token)).status, (await prove(world, key)).status] == [200, 200]


async def test_of_simultaneous_joins_with_one_jwt_only_one_counts(world):
    answers = await asyncio.gather(*(join(world, jwt_of(world)) for _ in range(5)))

    assert sorted(each.status for each in answers) == [200, 403, 403, 403, 403]
    assert len(await hosts(world)) == 1


async def test_a_join_whose_answer_was_lost_is_repeated_with_the_same_key(world):
    jwt, key = jwt_of(world), new_key()

    answers = [await join(world, jwt, key, later=later) for later in (0, 0, 1)]

    assert [each.status for each in answers] == [200, 403, 200]  # the second one is a replay
    assert len(await hosts(world)) == 1


async def test_a_machine_that_has_lost_its_key_returns_after_an_operator_says_so(world):
    key, token, host = await joined(world)

    read(await delete(world, f"host/{host.id}?rejoin"))

    assert (await join(world, jwt_of(world), key, later=1)).status == 403  # a thief may have found the lost key
    assert [(await get(world, LEAF + "web", token)).status, (await join(world, jwt_of(world))).status] == [403, 200]
    assert [each["Name"] for each in await hosts(world)] == ["cloud-vm-1"]


@pytest.mark.parametrize(
    "changes", [{"aud": "other"}, {"iss": "https://other.test"}, {"exp": 1}, {"service": None}, {"service": "WEB"}]
)
async def test_a_wrong_jwt_is_refused_without_a_reason_for_the_caller(world, changes):
    with capture_logs() as logs:
        answer = await join(world, jwt_of(world, **changes))

    assert (answer.status, answer.text, await hosts(world)) == (403, REFUSED, [])
    assert any("the JWT was refused" in each.get("reason", "") for each in logs)


async def test_a_forged_jwt_and_an_unknown_method_are_refused(world):
    forged = jwts.sign(fresh(world, platform={"machine": "vm-1"}), "ec-256-b")

    answers = [await join(world, forged), await join(world, jwt_of(world), method="none"), await join(world, "x")]

    assert [(each.status, each.text) for each in answers] == [(403, REFUSED)] * 3


@pytest.mark.parametrize("machine", [None, "", {"a": 1}, "x" * 1001, "system:serviceaccount:shop:web"])
async def test_a_jwt_that_names_no_machine_neither_joins_nor_logs_in(world, machine):
    jwt = jwt_of(world, machine)

    assert [(await send(world, jwt)).status for send in (join, log_in)] == [403, 403]


async def test_a_method_without_a_machine_claim_admits_no_host(world):
    await set_up(world, "logins", MachineClaim="")

    answer = await join(world, jwt_of(world), method="logins")

    assert (answer.status, "has no MachineClaim" in answer.text) == (403, True)
    assert (await log_in(world, jwt_of(world), "logins")).status == 200


async def test_machines_with_strange_or_equal_names_get_usable_names_of_their_own(world):
    await made(world, "web", HostName="cloud-db")
    for machine in ("a/vm", "b/vm", "db", "\x1b[31m ü", 4711, "y" * 900):
        await joined(world, machine)

    names = [each["Name"] for each in await hosts(world)]

    assert len(set(names)) == 7
    assert {"cloud-vm", "cloud-4711"} <= set(names)
    for host in await hosts(world):
        read(await put(world, f"/v1/acl/host/{host['ID']}", {"Name": "other"}))
        read(await put(world, f"/v1/acl/host/{host['ID']}", {"Name": host["Name"]}))  # the check of names accepts it


@pytest.mark.slow
async def test_a_machine_gets_at_most_a_hundred_services(world):
    for number in range(100):
        read(await put_rule(world, service=f"s{number}"))

    assert "101 services; the limit is 100" in (await join(world, jwt_of(world))).text


async def test_the_key_on_a_copied_disk_is_refused_with_the_jwt_of_the_copy(world):
    key, _, _ = await joined(world)

    copy = await join(world, jwt_of(world, "vm-2"), key, later=1)
    own = await join(world, jwt_of(world), key, later=2)
    expired = await join(world, jwt_of(world, "vm-2", exp=1), key, later=3)  # a host does not depend on its platform
    read(await put_method(world, MachineClaim="sub"))
    changed = await join(world, jwt_of(world), key, later=4)

    assert (copy.status, "belongs to the host cloud-vm-1" in copy.text) == (403, True)
    assert [each.status for each in (own, expired, changed)] == [200] * 3
    assert len(await hosts(world)) == 1


async def test_the_key_of_a_host_with_a_join_string_does_not_stand_for_a_machine(world):
    read(await join_by_token(world, proof(world, key := new_key()), (await made(world, "web"))["JoinToken"]))

    assert (await join(world, jwt_of(world), key, later=1)).status == 403


async def test_a_restore_keeps_the_machines_that_have_joined_since(world):
    _, _, replaced = await joined(world, "vm-2")
    backup = await save(world)
    read(await delete(world, f"host/{replaced.id}?rejoin"))
    keys = [(await joined(world, each))[0] for each in ("vm-1", "vm-2")]

    await restore(world, backup)

    assert [(await join(world, jwt_of(world, each))).status for each in ("vm-1", "vm-2")] == [403, 403]
    assert [(await prove(world, each)).status for each in keys] == [200, 200]
    assert len(await hosts(world)) == 2


async def test_a_restore_removes_the_machines_of_an_issuer_that_the_backup_lacks():
    async with guarded() as world:
        backup = await save(world)
        await set_up(world)
        key, _, _ = await joined(world)

        await restore(world, backup)

        assert ((await prove(world, key)).status, await hosts(world)) == (403, [])


async def test_a_stored_state_knows_its_machines(world):
    _, _, host = await joined(world)

    stored = decode_state(b"".join(encode_state(world.log.state)))

    assert (stored, stored.acl.host_of(host.principal)) == (world.log.state, host)


async def test_the_logins_of_machines_that_share_a_role_are_counted_for_each_machine(world):
    tokens = [read(await log_in(world, jwt_of(world, each)))["AccessorID"] for each in ("vm-1", "vm-2")]

    assert [world.log.state.acl.tokens[each].subject for each in tokens] == ["vm-1", "vm-2"]


@pytest.mark.parametrize("is_own_ca", [True, False])
async def test_only_machine_strings_with_the_own_ca_of_https_change_with_the_secret(is_own_ca):
    async with guarded(flags={"ports.https": 8501, "tls.auto": True} if is_own_ca else {}) as world:
        await set_up(world)
        await set_up(world, "logins", MachineClaim=None)

        keyring = read(await get(world, "/v1/operator/keyring"))

    assert keyring["MachineMethods"] == ["cloud"] * is_own_ca


async def test_a_machine_string_needs_a_fitting_method_and_https(world):
    await set_up(world, "logins", MachineClaim=None)
    reader = await secret_of(world, 'acl = "read"')

    answers = [await get(world, f"/v1/acl/machine-string/{each}", reader) for each in ("none", "logins", "cloud")]

    assert [each.status for each in answers] == [404, 409, 409]
    assert ["MachineClaim" in answers[1].text, "no HTTPS" in answers[2].text] == [True, True]
