"""A revocation ends the stolen leaves, and cuts off no honest holder unless the operator says so."""

import asyncio

import pytest
import pytest_asyncio

from caserver.cli.frame.flags import CommandFailed
from caserver.server.internode.releases import Release
from caserver.server.state.machine.removals import barred_roots
from caserver.server.state.stored.commands import ActivateRoot, BeginRevocation, IssueLeaves
from caserver.server.state.stored.model import Stolen
from tests.testkit.api.acl_world import MASTER, get, made_token, put, secret_of
from tests.testkit.api.fleet_changes import HEADERS, count, go_below_a_company, restore, save
from tests.testkit.api.hosts import made
from tests.testkit.api.revoking import fleet_of, read
from tests.testkit.doubles.fakes import settle
from tests.testkit.waiting import HANG_LIMIT


@pytest_asyncio.fixture
async def fleet():
    async with fleet_of() as found:
        yield found


@pytest.mark.quick(cases=3)
@pytest.mark.parametrize("leader", ["n1", "n2"])
@pytest.mark.parametrize("flag", ["host", "accessor-id", "service", "all"])
async def test_the_stolen_leaf_ends_and_honest_leaves_work_throughout(flag, leader):
    async with fleet_of(dev=False, leader=leader) as fleet:
        honest = [await fleet.host("web-2"), await fleet.token("db")]
        victim = await (fleet.token() if flag == "accessor-id" else fleet.host("web-1"))
        stolen = victim.chain

        async def check():
            assert [await fleet.accepts(each.chain) for each in honest] == [True, True]
            unfinished = ["RevocationUnfinished"], ["RevocationUnfinished", "RootDistrusted"]
            assert (await fleet.codes() in unfinished) == fleet.state.revocation.is_open

        fleet.each_second.append(check)
        names = {"host": "web-1", "accessor-id": victim.id, "service": "web", "all": "true"}
        report = await fleet.revoke({flag: names[flag]})

        assert (report["RootIDs"], report["ValidUntil"], await fleet.codes()) == ([], None, [])
        assert not await fleet.accepts(stolen)
        assert [await fleet.accepts(each.chain) for each in honest] == [True, True]
        assert (await victim.renew()).status == (200 if flag in {"service", "all"} else 403)
        assert [each.distrusted for each in barred_roots(fleet.state).values()] == [flag == "all"]
        warnings = " ".join(report["Warnings"])
        assert "connections that are open" in warnings
        assert "holders that send no reports" in warnings
        assert "own CSR" not in warnings  # the servers know these keys, and refuse them
        assert fleet.world.clock.now().timestamp() - fleet.state.active_root.activated_at == 30 + 2 * 7


@pytest.mark.slow
async def test_chains_are_shortened_some_seconds_before_the_root_goes(fleet):
    await fleet.host("web-1")
    seen = []

    async def look():
        seen.append((len(fleet.state.roots), len(fleet.state.active_root.intermediates)))

    fleet.each_second.append(look)
    await fleet.revoke({"host": "web-1"})

    assert seen[-2:] == [(2, 1), (2, 0)]
    assert fleet.told[-2].startswith("Waiting 7 s")


@pytest.mark.slow
async def test_a_revocation_has_the_warnings_of_its_rotation(fleet):
    first = fleet.state.active_root.id
    for _ in range(8):  # after a further rotation, chains have no room for the first root
        read(await put(fleet.world, "/v1/connect/ca/rotate"))
    await fleet.host("web-1")

    report = await fleet.revoke({"host": "web-1"})

    assert f"none for these roots: {first}" in " ".join(report["Warnings"])


@pytest.mark.slow
async def test_leaves_under_former_roots_end_too(fleet):
    first = await fleet.host("web-1")
    old = first.chain
    read(await put(fleet.world, "/v1/connect/ca/rotate"))
    read(await put(fleet.world, "/v1/connect/ca/undo"))
    read(await put(fleet.world, "/v1/connect/ca/rotate"))
    await first.renew()

    await fleet.revoke({"host": "web-1"})

    assert [await fleet.accepts(each) for each in (old, first.chain)] == [False, False]
    assert len(fleet.state.roots) == 1


@pytest.mark.slow
async def test_a_holder_that_stays_behind_is_named_and_cut_off_only_by_force(fleet):
    thief, stopped, running = await fleet.host("web-1"), await fleet.host("web-2"), await fleet.host("web-3")
    stopped.is_running = False

    report = await fleet.revoke({"host": "web-1"})
    (behind,) = report["Behind"]
    assert (bool(report["RootIDs"]), behind["Service"], "web-2" in behind["Holder"]) == (True, "web", True)
    assert read(await fleet.ask({"step": "withdraw"}))["RootIDs"]
    assert await fleet.accepts(stopped.chain)
    assert await fleet.codes() == ["RevocationUnfinished"]

    began = fleet.world.clock.monotonic()
    report = await fleet.revoke({"host": "web-1"}, force=True)
    assert fleet.world.clock.monotonic() - began == 3 * 7  # it does not wait for that holder again
    assert (report["RootIDs"], report["Behind"], count(fleet, ActivateRoot)) == ([], [behind], 2)
    assert [await fleet.accepts(each.chain) for each in (thief, stopped, running)] == [False, False, True]


@pytest.mark.slow
async def test_a_holder_that_moves_late_is_waited_for(fleet):
    await fleet.host("web-1")
    late = await fleet.host("web-2")
    late.is_running, began = False, fleet.world.clock.monotonic()

    async def return_after_a_hanging_server():
        late.is_running = fleet.world.clock.monotonic() > began + 30 + 36

    fleet.each_second.append(return_after_a_hanging_server)

    assert (await fleet.revoke({"host": "web-1"}, force=True))["Behind"] == []
    assert await fleet.accepts(late.chain)
    assert "Waiting 7 s until services have loaded the new root." in fleet.told


@pytest.mark.slow
async def test_unknown_holders_need_force():
    async with fleet_of(dev=False, releases=dict.fromkeys(("n1", "n2", "n3"), Release("0.3.0", 3))) as fleet:
        await fleet.host("web-1")
        await fleet.host("db-1", "db")
        await restore(fleet, await save(fleet))

        report = await fleet.revoke({"host": "web-1"})
        assert (bool(report["RootIDs"]), "not in the ledger" in report["Unknown"]) == (True, True)
        assert (await fleet.revoke({}, force=True))["RootIDs"] == []


@pytest.mark.slow
async def test_force_does_not_wait_again_for_the_unknown_readers_of_a_cache(fleet):
    await fleet.host("web-1")
    read(await get(fleet.world, "/v1/agent/connect/ca/leaf/db"))
    async with fleet_of(seed=2, cluster_id="838f036d-2872-2c69-9558-000000000002") as new:
        await restore(new, await save(fleet))
        report = await new.revoke({"host": "web-1"})
        assert [(each["Service"], each["Holder"]) for each in report["Behind"]] == [("db", "unknown holders")]

        began, forced = new.world.clock.monotonic(), await new.revoke({}, force=True)

        assert (forced["RootIDs"], forced["HoldersBehind"]) == ([], 1)
        assert new.world.clock.monotonic() - began == 7 + 7


async def test_force_leaves_running_holders_their_window(fleet):
    await fleet.host("web-1")

    report = read(await fleet.ask({"host": "web-1", "step": "withdraw", "force": "true"}))

    assert (len(fleet.state.roots), report["MayWithdraw"], report["ReissueSeconds"]) == (2, False, 30)


@pytest.mark.slow
async def test_a_machine_that_got_another_token_has_time_to_move(fleet):
    machine = await fleet.token()
    machine.token = (await made_token(fleet.world, ServiceIdentities=[{"ServiceName": "web"}]))["SecretID"]

    await fleet.revoke({"accessor-id": machine.id})

    assert await fleet.accepts(machine.chain)


async def test_a_plan_changes_nothing(fleet):
    host, root = await fleet.host("web-1"), fleet.state.active_root.id
    before = fleet.state

    plan = read(await fleet.ask({"host": "web-1", "plan": "true", "step": "withdraw", "force": "true"}))

    assert fleet.state is before
    assert [each.partition(".")[0] for each in plan["Steps"]] == [
        f"Delete the host web-1 ({host.id})",
        f"Replace the root {root}",
        "Wait until the honest holders have new leaves, then shorten the chains",
        f"Remove the root {root} from the trust bundle",
    ]


async def test_wrong_names_change_nothing(fleet):
    await fleet.host("web-1")
    waiting = await made(fleet.world, "web", HostName="web-9")
    own = read(await get(fleet.world, "/v1/acl/token/self"))["AccessorID"]
    before = fleet.state
    faults = {
        "is empty": [{"host": ""}, {"service": ""}, {"accessor-id": ""}],
        "web-2": [{"host": "web-2"}],
        "join token": [{"host": waiting["ID"]}],
        'service "wbe" has no live leaf': [{"service": "wbe"}],
        "no token has this accessor ID": [{"accessor-id": MASTER}, {"accessor-id": "web-1"}],
        "an ID must be complete": [{"accessor-id": own[:8]}, {"host": waiting["ID"][:8]}],
        "anonymous": [{"accessor-id": "00000000-0000-0000-0000-000000000002"}],
        "authorization token": [{"accessor-id": own}],
        "only one of": [{"host": "web-1", "service": "web"}, {"host": "web-1", "all": "true"}],
        "no revocation to continue": [{}, {"all": "false"}],
        "needs ?all": [{"host": "web-1", "leave-root": "true"}],
        "Invalid step": [{"host": "web-1", "step": "last"}],
        "Unknown parameter": [{"host": "web-1", "dry-run": "true"}],
    }

    for fault, queries in faults.items():
        for answer in [await fleet.ask(each) for each in queries]:
            assert (answer.status, fault in answer.text, MASTER in answer.text) == (400, True, False), answer.text
    assert fleet.state is before


async def test_deleting_needs_the_permission_for_it(fleet):
    holder, operator = await fleet.token(), await secret_of(fleet.world, 'operator = "write"')
    await fleet.host("web-1")
    queries = {"host": "web-1"}, {"accessor-id": holder.id}, {"service": "web"}

    assert [(await fleet.ask(each, operator)).status for each in queries] == [403, 403, 200]


@pytest.mark.slow
async def test_a_repeated_command_continues_and_spares_a_new_host_of_that_name(fleet):
    thief = await fleet.host("web-1")
    read(await fleet.ask({"host": "web-1"}))
    rebuilt = await fleet.host("web-1")

    await fleet.revoke({"host": "WEB-1"})

    assert (count(fleet, BeginRevocation), count(fleet, ActivateRoot)) == (1, 2)
    assert [await fleet.accepts(thief.chain), (await rebuilt.renew()).status] == [False, 200]


@pytest.mark.slow
async def test_a_command_whose_last_answer_was_lost_reports_the_end(fleet):
    await fleet.host("web-1")
    await fleet.revoke({"host": "web-1"})
    before = fleet.state

    assert (await fleet.revoke({"host": "web-1"}))["RootIDs"] == []
    assert fleet.state is before


async def test_two_callers_cause_one_rotation(fleet):
    await fleet.host("web-1")

    answers = await asyncio.gather(*(fleet.ask({"service": "web"}) for _ in range(2)))

    assert ([each.status for each in answers], count(fleet, ActivateRoot)) == ([200, 200], 2)


@pytest.mark.slow
async def test_the_next_leader_completes_the_rotation_once():
    async with fleet_of(dev=False, node="n2") as fleet:
        thief, old = await fleet.host("web-1"), fleet.world.leader_log
        old.hold(ActivateRoot)
        asked = asyncio.ensure_future(fleet.ask({"host": "web-1"}))
        await fleet.world.log.changed(lambda state, _: state.change is not None, False)
        old.step_down()
        fleet.world.log.become_leader()
        old.release()
        while not asked.done():
            await fleet.world.clock.advance(0.1)
            await asyncio.wait([asked], timeout=0.005)

        await fleet.revoke({"host": "web-1"})

        assert (len(barred_roots(fleet.state)), len(fleet.state.roots)) == (1, 1)
        assert not await fleet.accepts(thief.chain)


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("jump", [-7200, 7200])
async def test_a_jump_of_the_clock_neither_blocks_it_nor_cuts_a_holder_off(fleet, jump):
    async def set_clock(seconds):
        fleet.world.clock.set_wall(seconds)
        assert "ClockSkew" in (await get(fleet.world, "/v1/status/ready")).text
        await fleet.world.clock.advance(70)

    thief, honest = await fleet.host("web-1"), await fleet.token()
    honest.is_running = False
    read(await fleet.ask({"host": "web-1"}))
    await set_clock(jump)

    report = read(await fleet.ask({"step": "withdraw"}))
    assert (report["ReissueSeconds"], report["HoldersBehind"], len(fleet.state.roots)) == (0, 1, 2)
    await set_clock(-jump)
    read(await honest.renew())
    await fleet.revoke({})

    assert [await fleet.accepts(each.chain) for each in (thief, honest)] == [False, True]


@pytest.mark.slow
async def test_a_second_theft_joins_the_unfinished_revocation(fleet):
    first, second, honest = [await fleet.host(name) for name in ("web-1", "web-2", "web-3")]

    async def steal_again():
        if "loaded their new chains" in fleet.told[-1] and count(fleet, BeginRevocation) == 1:
            read(await fleet.ask({"host": "web-2"}))
        assert await fleet.accepts(honest.chain)

    fleet.each_second.append(steal_again)
    report = await fleet.revoke({"host": "web-1"}, force=True)

    assert [each.split()[1] for each in report["Stolen"]] == ["web-1", "web-2"]
    assert [await fleet.accepts(each.chain) for each in (first, second, honest)] == [False, False, True]


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "flag"), [("host", "host"), ("token", "accessor-id")])
async def test_the_leaves_of_a_deleted_holder_end_by_its_id_once(fleet, kind, flag):
    thief = await (fleet.host("web-1") if kind == "host" else fleet.token())
    await fleet.world.fetch("DELETE", f"/v1/acl/{kind}/{thief.id}", HEADERS)

    for _ in range(2):
        await fleet.revoke({flag: thief.id})

    assert (await fleet.accepts(thief.chain), count(fleet, BeginRevocation)) == (False, 1)


@pytest.mark.slow
async def test_a_restore_brings_back_only_the_tokens_that_were_deleted_after_a_revocation(fleet):
    earlier, later = await fleet.token(), await fleet.token()
    backup = await save(fleet)
    await fleet.world.fetch("DELETE", f"/v1/acl/token/{earlier.id}", HEADERS)
    await fleet.revoke({"all": "true"})
    await fleet.world.fetch("DELETE", f"/v1/acl/token/{later.id}", HEADERS)

    await restore(fleet, backup)

    assert [(await each.renew()).status for each in (earlier, later)] == [403, 200]


@pytest.mark.slow
async def test_a_copied_key_gets_no_further_leaf_even_after_a_restore(fleet):
    holder, other = await fleet.token(), await fleet.token("db")
    key, backup = holder.key, await save(fleet)
    read(await fleet.ask({"service": "web"}))

    refusal = await holder.renew(key)
    assert (refusal.status, "new key" in refusal.text) == (400, True)
    assert (await other.renew(other.key)).status == 200
    await fleet.revoke({})
    await restore(fleet, backup)
    assert [(await holder.renew(each)).status for each in (key, None)] == [400, 200]


@pytest.mark.slow
@pytest.mark.parametrize(("flag", "status"), [("accessor-id", 403), ("service", 400)])
async def test_a_request_that_waits_during_the_rotation_gets_no_leaf_under_the_new_root(fleet, flag, status):
    thief, honest, log = await fleet.token(), await fleet.token("db"), fleet.world.leader_log
    log.hold(IssueLeaves)
    proposed = asyncio.Event()
    log.tripwire.arm_at("propose IssueHeldLeaves", proposed.set)
    asked = asyncio.ensure_future(thief.renew(thief.key))
    await proposed.wait()
    read(await fleet.ask({flag: thief.id if flag == "accessor-id" else "web"}))
    log.release()

    assert [(await asked).status, (await honest.renew()).status] == [status, 200]
    await fleet.revoke({})
    assert (await fleet.revoke({"service": "db"}))["RootIDs"] == []  # the dropped leaf has no unknown holder


@pytest.mark.slow
@pytest.mark.parametrize("is_finished", [False, True])
async def test_no_restore_brings_a_stolen_token_back(fleet, is_finished):
    thief = await fleet.token()
    backup = await save(fleet)
    await (fleet.revoke if is_finished else fleet.ask)({"accessor-id": thief.id})
    active = fleet.state.active_root.id

    await restore(fleet, backup)

    assert ((await thief.renew()).status, fleet.state.active_root.id) == (403, active)
    assert await fleet.codes() == ([] if is_finished else ["RevocationUnfinished"])
    await fleet.revoke({}, force=True)
    assert not await fleet.accepts(thief.chain)


@pytest.mark.slow
@pytest.mark.parametrize("has_left", [False, True])
async def test_a_root_of_a_company_is_never_barred(fleet, has_left):
    thief = await fleet.host("web-1")
    earlier, company = thief.chain, await go_below_a_company(fleet)
    await thief.renew()
    if has_left:  # the company's root accepts the leaves of the generated one
        read(await put(fleet.world, "/v1/connect/ca/rotate"))
        await thief.renew()
    active = fleet.state.active_root.id

    report = await fleet.revoke({"host": "web-1"})

    expires = fleet.state.active_root.leaf_not_after_max
    assert (report["RootIDs"], fleet.state.revocation.valid_until) == ([], expires)
    assert report["ValidUntil"] in " ".join(report["Warnings"])
    assert (fleet.state.active_root.id, company in barred_roots(fleet.state)) == (active, False)
    assert [await fleet.accepts(earlier), (await thief.renew()).status, await fleet.codes()] == [False, 403, []]


@pytest.mark.slow
async def test_all_roots_include_that_of_a_company_only_with_a_flag(fleet):
    company = await go_below_a_company(fleet)
    holder = await fleet.host("web-1")
    stolen, before = holder.chain, fleet.state

    with pytest.raises(CommandFailed, match="-leave-root"):
        await fleet.revoke({"all": "true"})
    assert fleet.state is before

    await fleet.revoke({"all": "true", "leave-root": "true"})
    assert barred_roots(fleet.state)[company].distrusted
    assert [await fleet.accepts(each) for each in (stolen, holder.chain)] == [False, True]


async def test_a_cluster_below_the_level_says_how_to_reach_it():
    async with fleet_of(dev=False, releases=dict.fromkeys(("n1", "n2", "n3"), Release("0.2.0", 2))) as fleet:
        await fleet.token()

        answer = await fleet.ask({"service": "web"})

        assert (answer.status, "upgrade finish" in answer.text, len(fleet.state.roots)) == (409, True, 1)


@pytest.mark.slow
async def test_a_revocation_does_not_wait_for_a_host_that_has_lost_the_service(fleet):
    await fleet.host("web-1")
    read(await put(fleet.world, "/v1/acl/host/web-1", {"Services": ["db"]}))

    assert (await fleet.revoke({"service": "web"}))["RootIDs"] == []


async def test_a_waiting_reader_gets_its_new_leaf_although_the_thief_has_read_last(fleet):
    world, path = fleet.world, "/v1/agent/connect/ca/leaf/web"
    honest, thief = await fleet.token(), await fleet.token()
    index = read(await get(world, path, honest.token))["ModifyIndex"]
    waiting = asyncio.ensure_future(get(world, f"{path}?index={index}", honest.token))
    await settle()
    read(await get(world, path, thief.token))

    read(await fleet.ask({"accessor-id": thief.id}))
    await world.clock.advance(31)
    await asyncio.wait([waiting], timeout=HANG_LIMIT)

    assert read(waiting.result())["ModifyIndex"] > index


@pytest.mark.parametrize("has_begun", [False, True])
async def test_a_wrong_clock_ends_the_command(fleet, has_begun):
    """All leaves would seem expired, so nobody would be behind, and their keys would get further leaves."""
    (await fleet.token()).is_running = False
    if has_begun:
        read(await fleet.ask({"service": "web"}))
    await fleet.codes()
    fleet.world.clock.set_wall(7 * 86400)
    before = fleet.state

    with pytest.raises(CommandFailed, match=r"wall clock.*\nServices may still accept"):
        await fleet.revoke({"service": "web"})

    assert fleet.state is before


@pytest.mark.parametrize("query", [{"service": "web"}, {"all": "true"}, {"host": "web-1"}])
async def test_a_repeated_name_warns_that_newer_leaves_stay(fleet, query):
    await fleet.host("web-1")

    answers = [await fleet.ask(each) for each in (query, query, {})]

    assert ["stolen again" in each.text for each in answers] == [False, True, False]


async def test_the_expiry_below_a_company_covers_leaves_that_the_backup_lacks(fleet):
    await go_below_a_company(fleet)
    backup = await save(fleet)
    await fleet.token()
    async with fleet_of(seed=2, cluster_id="838f036d-2872-2c69-9558-000000000002") as new:
        await restore(new, backup)
        await made(new.world, "web")

        read(await new.ask({"service": "web"}))

        assert new.state.revocation.valid_until >= fleet.state.active_root.leaf_not_after_max


@pytest.mark.slow
async def test_roots_stay_compromised_when_a_host_joins_their_interrupted_revocation(fleet):
    await fleet.host("web-1")
    state, now = fleet.state, int(fleet.world.clock.now().timestamp())
    fleet.world.leader_log.commit(BeginRevocation("1", now, state.roots_index, Stolen("all"), (state.active_root.id,)))

    await fleet.revoke({"host": "web-1"})

    assert barred_roots(fleet.state)[state.active_root.id].distrusted


@pytest.mark.slow
@pytest.mark.parametrize("name", ["web-1", "web-2", ""], ids=["its namesake", "another host", "a token"])
async def test_a_finished_revocation_begins_again_after_a_further_deletion(fleet, name):
    await fleet.host("web-1")
    await fleet.revoke({"host": "web-1"})
    thief = await (fleet.host(name) if name else fleet.token())
    read(await fleet.world.fetch("DELETE", f"/v1/acl/{'host' if name else 'token'}/{thief.id}", HEADERS))

    for _ in range(2):
        await fleet.revoke({"host": "web-1"})

    assert (await fleet.accepts(thief.chain), count(fleet, BeginRevocation)) == (False, 2)


@pytest.mark.slow
async def test_the_refusal_says_how_to_end_a_leaf_that_is_newer_than_the_restored_backup(fleet):
    backup = await save(fleet)
    thief = await fleet.host("web-1")
    async with fleet_of(seed=2, cluster_id="838f036d-2872-2c69-9558-000000000002") as new:
        await restore(new, backup)
        assert await new.accepts(thief.chain)

        assert "create a join token for that service" in (await new.ask({"service": "web"})).text
        await made(new.world, "web")
        await new.revoke({"service": "web"}, force=True)

        assert not await new.accepts(thief.chain)


@pytest.mark.slow
async def test_a_service_that_is_gone_is_revoked_once(fleet):
    holder = await fleet.token()
    read(await fleet.world.fetch("DELETE", f"/v1/acl/token/{holder.id}", HEADERS))

    for _ in range(2):
        await fleet.revoke({"service": "web"})

    assert count(fleet, BeginRevocation) == 1
