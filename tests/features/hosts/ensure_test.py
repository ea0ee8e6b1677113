"""``invite -ensure`` is safe to repeat, and never undoes a revocation."""

import json
import re

import pytest
import pytest_asyncio
from immutables import Map
from msgspec.structs import replace

from caserver.server.audit.changes import described
from caserver.server.internode.releases import Release
from caserver.server.state.machine.apply import apply
from caserver.server.state.machine.name_bars import bar_on_name
from caserver.server.state.machine.removals import NAME_BARS_MAX, name_bars_of, removals_of, with_removals
from caserver.server.state.machine.restore_apply import restored_state
from caserver.server.state.stored.commands import DeleteHost, EnsureHost
from caserver.server.state.stored.login import Host
from caserver.server.state.stored.name_bar import NameBar, SetNameBar
from caserver.server.state.stored.results import Refused
from tests.testkit.api import machines
from tests.testkit.api.acl_world import get, guarded, put
from tests.testkit.api.hosts import KEY, OTHER_KEY, hosts, join, made, proof
from tests.testkit.api.machines import delete, restore, save
from tests.testkit.api.revoking import fleet_of, joined, read
from tests.testkit.cli import at_leader

run = at_leader.run

ENSURE = "invite web-1 -ensure -service=web"


@pytest_asyncio.fixture
async def fleet():
    async with fleet_of() as found:
        yield found


@pytest.fixture
def world(fleet):
    return fleet.world


async def ensure(world, name="web-1", **members):
    return await put(world, f"/v1/acl/invitation/{name}", {"Services": ["web"], **members})


async def is_barred(world, name="web-1"):
    answer = await ensure(world, name)
    assert answer.status in {200, 409}, answer.text
    return answer.headers.get("X-Caserver-Error", "").startswith("NameBarred")


def json_in(text):
    """Return the document in the output of a command, which has the log of the server, too."""
    return json.JSONDecoder().raw_decode(text, text.index("{\n"))[0]


@pytest.mark.parametrize("again", ["invite web-1 -service=web", ENSURE])
async def test_the_advice_for_a_reimaged_host_gives_it_a_name_that_works(world, run, again):
    await joined(world, "web-1")

    advice = await run(again, None)
    await run(re.search(r"run: caserver (.+?)\)?$", advice, re.MULTILINE)[1])

    read(await join(world, proof(world, key=OTHER_KEY), _join_token(json_in(await run(f"{again} -format=json")))))
    assert "web-1 has joined" in await run(ENSURE)


def _join_token(answer):
    return answer.get("Host", answer)["JoinToken"]


async def test_a_host_that_has_joined_gets_no_secret_and_causes_no_write(fleet, world, run):
    first = json_in(await run(f"{ENSURE} -service=db -format=json"))
    read(await join(world, proof(world), first["Host"]["JoinToken"]))
    index = fleet.state.index

    second = json_in(await run("invite WEB-1 -ensure -service=db -service=web -format=json"))

    assert (first["Changed"], first["Barred"], second["Changed"], second["Barred"]) == (True, False, False, False)
    assert second["Host"]["ID"] == first["Host"]["ID"]
    assert not {"Join", "JoinToken"} & second["Host"].keys()
    assert fleet.state.index == index


async def test_a_host_that_has_joined_gets_exactly_the_given_settings(world):
    await joined(world, "web-1")
    settings = {"Services": ["web", "db"], "DNSNames": ["db=db.example.org"], "Description": "shop"}

    answers = [read(await ensure(world, **members)) for members in (settings, settings, {}, {})]

    assert [answer["Changed"] for answer in answers] == [True, False, True, False]
    assert settings.items() <= answers[0]["Host"].items()
    (host,) = await hosts(world)
    assert (host["Services"], host.get("DNSNames"), host["Description"], host["Joined"]) == (["web"], None, "", True)


async def test_the_file_of_a_host_that_has_joined_stays_as_it_is(world, run, tmp_path):
    await joined(world, "web-1")
    (tmp_path / "web.join").write_text("earlier")

    assert "needs no join string. Nothing has changed" in await run(f"{ENSURE} -out={tmp_path}/web.join")
    assert {file.name: file.read_text() for file in tmp_path.iterdir()} == {"web.join": "earlier"}


async def test_an_unused_invitation_is_replaced_and_no_restore_brings_it_back(world):
    both = {"Services": ["web", "db"]}
    old = read(await ensure(world, **both, DNSNames=["web=a.example.org"]))["Host"]
    backup = await save(world)

    new = read(await ensure(world, **both, DNSNames=["db=a.example.org"]))["Host"]

    assert [(host["ID"], host["DNSNames"]) for host in await hosts(world)] == [(new["ID"], ["db=a.example.org"])]
    assert (await join(world, proof(world), old["JoinToken"])).status == 403
    assert (await join(world, proof(world), new["JoinToken"])).status == 200
    await restore(world, backup)
    assert (await join(world, proof(world, OTHER_KEY), old["JoinToken"])).status == 403


async def test_a_revoked_name_is_refused_until_its_readmission(fleet, world, run):
    await joined(world, "Web-1")
    read(await fleet.ask({"host": "web-1"}))

    said = await run(f"{ENSURE} -format=json", 1)

    assert json_in(said) == {"Changed": False, "Barred": True}
    assert "its host was revoked at" in said
    assert "caserver readmit Web-1" in said
    assert await hosts(world) == []
    assert "Web-1" in await run("barred")
    await run("readmit WEB-1")
    assert "Web-1" not in await run("barred")
    assert json_in(await run(f"{ENSURE} -format=json"))["Host"]["JoinToken"]


async def test_no_other_failure_prints_that_the_name_is_barred(world, run):
    await made(world, "web", HostName="group", Uses=5)

    for words, reason in {
        "invite group -ensure -service=web": "a join token for several hosts",
        "invite a/b -ensure -service=web": "is not valid",
        "invite -ensure -service=web": "-ensure needs the name of the host",
        "invite -ensure -method=aws": "-method cannot be used with -ensure",
        f"{ENSURE} -uses=2": "leave out -uses",
        f"{ENSURE} -ttl=48h": "valid for 1m0s to 24h",
    }.items():
        said = await run(f"{words} -format=json", 1)
        assert (reason in said, '"Barred"' in said) == (True, False), said
    assert len(await hosts(world)) == 1


@pytest.mark.slow
async def test_the_bar_outlasts_further_revocations_and_an_older_backup(fleet, world):
    before_the_join = await save(world)
    await joined(world, "web-1")
    await joined(world, "web-2", OTHER_KEY)
    before_the_theft = await save(world)

    for query in ({"host": "web-1"}, {"host": "web-2"}, {"all": "true"}):
        await fleet.revoke(query)
        assert await is_barred(world)
    for backup in (before_the_theft, before_the_join):
        await restore(world, backup)
        assert await is_barred(world)


async def test_a_new_cluster_gets_the_bar_from_the_backup(world):
    host_id, _ = await joined(world, "web-1")
    read(await delete(world, f"host/{host_id}"))

    async with fleet_of() as new:
        await restore(new.world, await save(world))
        assert await is_barred(new.world)


@pytest.mark.parametrize("query", [{"service": "web"}, {"all": "true"}])
async def test_a_revocation_that_keeps_the_host_bars_no_name(fleet, world, query):
    await joined(world, "web-1")

    read(await fleet.ask(query))

    assert read(await ensure(world))["Changed"] is False


async def test_a_deletion_bars_the_name_because_one_revocation_ends_all_deleted_hosts(world, run):
    await joined(world, "web-1")
    await made(world, "web", HostName="unused")

    await run("hosts delete web-1")
    await run("hosts delete unused")

    assert [await is_barred(world, name) for name in ("web-1", "unused")] == [True, False]


async def test_a_rebuilt_machine_needs_a_deletion_with_rejoin(world, run):
    await joined(world, "web-1")

    await run((await run(ENSURE)).rpartition("first run: caserver ")[2])

    assert (await join(world, proof(world, OTHER_KEY), read(await ensure(world))["Host"]["JoinToken"])).status == 200


@pytest.mark.parametrize("has_successor", [False, True])
async def test_a_later_revocation_bars_a_freed_name_unless_another_host_has_it(fleet, world, has_successor):
    host_id, _ = await joined(world, "web-1")
    read(await delete(world, f"host/{host_id}?rejoin"))
    if has_successor:
        await joined(world, "web-1", OTHER_KEY)

    read(await fleet.ask({"host": host_id}))

    assert await is_barred(world) is not has_successor


async def test_a_thief_gains_nothing_by_renaming_the_host(fleet, world, run):
    await joined(world, "web-1")
    await run("hosts update web-1 -new-name=WEB-1")
    assert not await is_barred(world)

    await run("hosts update web-1 -new-name=decoy")
    assert await is_barred(world)
    await run("readmit web-1")
    read(await fleet.ask({"host": "decoy"}))

    assert [await is_barred(world, name) for name in ("web-1", "decoy")] == [True, True]


async def test_a_key_that_joins_under_another_name_bars_its_former_name(world):
    await joined(world, "web-1")
    await world.clock.advance(1)

    await joined(world, "decoy", KEY)

    assert await is_barred(world)


async def test_a_plain_invitation_ignores_the_bar_and_does_not_end_it(fleet, world, run):
    await joined(world, "web-1")
    read(await fleet.ask({"host": "web-1"}))

    await joined(world, "web-1", OTHER_KEY)

    assert await is_barred(world)
    await run("hosts delete web-1 -rejoin")
    assert await is_barred(world)


async def test_one_readmission_frees_a_machine_and_its_name(fleet, world, run):
    await machines.set_up(world)
    *_, host = await machines.joined(world)

    read(await fleet.ask({"host": host.name}))

    assert await is_barred(world, host.name)
    await run(f"readmit {host.name}")
    assert not await is_barred(world, host.name)


async def test_the_generated_name_of_a_group_is_barred_like_any_other(world):
    group = await made(world, "web", HostName="pool", Uses=2)
    read(await join(world, proof(world), group["JoinToken"]))
    (member,) = (host for host in world.log.state.acl.hosts.values() if host.joined_with)

    read(await delete(world, f"host/{member.id}"))

    assert await is_barred(world, member.name)


async def test_a_revocation_ends_the_join_string_that_a_playbook_has_made_for_the_freed_name(fleet, world, run):
    host_id, _ = await joined(world, "web-1")
    await run("hosts delete web-1 -rejoin")
    sent = read(await ensure(world))["Host"]["JoinToken"]
    backup = await save(world)

    assert "the unused join token web-1 ends" in await run(f"revoke -host={host_id} -dry-run")
    await fleet.revoke({"host": host_id})

    assert await is_barred(world)
    assert (await join(world, proof(world, OTHER_KEY), sent)).status == 403
    await restore(world, backup)
    assert (await join(world, proof(world, OTHER_KEY), sent)).status == 403


@pytest.mark.parametrize(("flags", "members"), [("", {}), ("-rejoin", {"Uses": 5})])
async def test_a_revocation_keeps_a_join_token_that_no_playbook_has_made(fleet, world, run, flags, members):
    host_id, _ = await joined(world, "web-1")
    await run(f"hosts delete web-1 {flags}")
    replacement = await made(world, "web", HostName="web-1", **members)

    read(await fleet.ask({"host": host_id}))

    assert (await join(world, proof(world, OTHER_KEY), replacement["JoinToken"])).status == 200


async def test_a_readmission_names_only_a_barred_machine_with_the_same_name(fleet, world, run):
    await machines.set_up(world)
    *_, host = await machines.joined(world)
    read(await fleet.ask({"host": host.name}))
    for name in ("web-1", host.name):
        await run(f"barred add -host-name={name}")

    assert "accepts this name again" in await run("readmit web-1")
    assert "is still barred" in await run(f"readmit {NameBar(host.name, 0).id}")


async def test_a_name_with_two_bars_has_a_readmission_for_each(fleet, world, run):
    await machines.set_up(world)
    *_, host = await machines.joined(world)
    read(await fleet.ask({"host": host.name}))
    await run(f"barred add -host-name={host.name.upper()}")
    await run("invite web-2 -service=web")

    first, second = re.findall(r"run: caserver (readmit .*)", await run(f"hosts update web-2 -new-name={host.name}"))
    await run(first)
    await run(second)

    assert "No machine or subject is barred" in await run("barred")


async def test_the_list_tells_confirmed_services_from_written_ones(fleet, world):
    await fleet.agent("a")
    await fleet.agent("b", confirms=False)

    found = {host["Name"]: (host.get("Confirmed"), host.get("Written")) for host in await hosts(world)}

    assert found == {"a": (["web"], None), "b": (None, ["web"])}


async def test_an_operator_bars_the_name_of_a_host_that_a_restore_has_removed(world, run):
    earlier = await save(world)
    await joined(world, "web-1")
    assert "first, run: caserver revoke -host=" in await run("barred add -host-name=web-1", 1)
    await restore(world, earlier)
    advised = (await run("revoke -host=WEB-1", 1)).rpartition("run: caserver ")[2]

    for _ in range(2):  # also after a readmission
        await run(advised)
        assert await is_barred(world)
        assert read(await get(world, "/v1/acl/bars")) == []
        await run("readmit web-1")
    assert not await is_barred(world)


REVOKED = NameBar("a", 10, "id", is_revoked=True)


@pytest.mark.parametrize(
    ("saved", "own", "is_kept"),
    [
        (REVOKED, NameBar("a", 20, "id", readmitted_at=20), False),  # -rejoin, without knowing of the theft
        (NameBar("a", 10, is_revoked=True), NameBar("a", 20, "id", readmitted_at=20), False),
        (REVOKED, NameBar("a", 20, "id"), False),
        (REVOKED, NameBar("a", 20, "successor", readmitted_at=20), True),
        (REVOKED, replace(REVOKED, readmitted_at=20), True),
        (REVOKED, replace(REVOKED, at=5, readmitted_at=6), False),
        (REVOKED, NameBar("a", 5, "other"), True),
        (replace(REVOKED, readmitted_at=30), NameBar("a", 20, "id"), True),  # a backup readmits nobody
    ],
)
async def test_only_a_readmission_after_the_revocation_outranks_the_bar_in_a_backup(fleet, saved, own, is_kept):
    def with_bar(bar):
        return with_removals(fleet.state, replace(removals_of(fleet.state), name_bars=Map(a=bar)))

    restored = restored_state(with_bar(own), with_bar(saved), int(fleet.world.clock.now().timestamp()))

    assert name_bars_of(restored)["a"] == (own if is_kept else replace(saved, host_id="id"))


@pytest.mark.parametrize("has_ended", [False, True])
async def test_after_a_restore_a_revocation_still_finds_a_name_that_an_operator_once_barred(
    fleet, world, run, has_ended
):
    await run("barred add -host-name=web-1")
    backups = [await save(world)]
    await run("readmit web-1")
    host_id, _ = await joined(world, "web-1")
    backups.append(await save(world))
    await run("hosts delete web-1 -rejoin")
    await restore(world, backups[has_ended])
    await run("readmit web-1")

    read(await fleet.ask({"host": host_id}))

    assert await is_barred(world)


async def test_a_restore_names_the_bars_that_it_brings(world, run):
    for step in ("barred add -host-name=web-1", "barred add -host-name=web-2", "readmit web-2"):
        await run(step)

    async with fleet_of() as new:
        report = await machines.restore_plan(new.world, await save(world))

    assert "the snapshot bars these names of hosts: web-1;" in str(report)


async def test_programs_of_former_releases_see_no_names_among_the_bars(world):
    host_id, _ = await joined(world, "web-1")

    read(await delete(world, f"host/{host_id}"))

    assert await machines.bars(world) == []
    assert [(bar["Name"], bar["IsName"]) for bar in read(await get(world, "/v1/acl/bars?names"))] == [("web-1", True)]


async def test_the_audit_trail_shows_the_barred_name_and_its_readmission(fleet, world, run):
    host_id, _ = await joined(world, "web-1")
    for step in (f"hosts update {host_id} -new-name=decoy", "hosts delete decoy", "readmit web-1"):
        before = fleet.state
        await run(step)
        command, _ = world.leader_log.entries[-1]
        line = described(command, before, fleet.state, None)
        shown = line.get("barred_names") or line["unbarred_names"]
        assert shown == (["decoy"] if "delete" in step else ["web-1"])


async def test_below_level_5_the_form_is_refused_and_no_name_is_stored():
    async with guarded(dev=False, node="n2", releases={"n1": Release("0.4.0", 4)}) as world:
        host_id, _ = await joined(world, "web-1")
        read(await delete(world, f"host/{host_id}"))

        answer = await ensure(world)

        assert (answer.status, "needs cluster level 5" in answer.text) == (409, True)
        assert not name_bars_of(world.leader_log.state)


async def test_a_decision_from_before_a_deletion_or_another_invitation_is_refused(fleet, world):
    late = EnsureHost("late", 1, Host("late", "", ("web",), b"secret", 1, 2**32, name="WEB-1"), b"", 0)
    states = [fleet.state]
    host_id, _ = await joined(world, "web-1")
    states.append(fleet.state)
    read(await delete(world, f"host/{host_id}"))
    states.append(fleet.state)

    assert [isinstance(apply(state, late)[1], Refused) for state in states] == [False, True, True]


async def test_a_bar_that_was_decided_before_an_invitation_is_refused(fleet, world):
    await ensure(world)

    assert isinstance(apply(fleet.state, SetNameBar("late", 1, "WEB-1", is_barred=True))[1], Refused)


async def test_routine_deletions_displace_ended_bars_first_and_never_a_revoked_name(fleet, world):
    first, _ = await joined(world, "first")
    second, _ = await joined(world, "second", OTHER_KEY)
    now = int(world.clock.now().timestamp())
    bars = [NameBar(f"old-{number}", number, "gone") for number in range(2, NAME_BARS_MAX)]
    bars += [NameBar("revoked", 1, is_revoked=True), NameBar("ended", now, readmitted_at=now)]
    state = with_removals(
        fleet.state, replace(removals_of(fleet.state), name_bars=Map({bar.name: bar for bar in bars}))
    )
    dropped = []

    for host_id in (first, second):
        before = name_bars_of(state)
        state, _ = apply(state, DeleteHost(host_id, now, host_id))
        dropped += set(before) - set(name_bars_of(state))

    assert dropped == ["ended", "old-2"]
    assert bar_on_name(state, "second")
