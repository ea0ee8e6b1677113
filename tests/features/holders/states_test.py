"""People see four states, a leaf that was fetched once is normal, and one flag gets past offline holders."""

import json
import re

import pytest
import pytest_asyncio

from tests.testkit.api.acl_world import put
from tests.testkit.api.led_fleet import QUIET
from tests.testkit.api.revoking import read
from tests.testkit.operator.obeying import Hand, Operator
from tests.testkit.operator.simulated import simulated
from tests.testkit.rigs.receipts import record_leaves

pytestmark = pytest.mark.asyncio
FORCED = "caserver rotate -force-without-cross-signing"


@pytest_asyncio.fixture
async def place(tmp_path):
    async with simulated(tmp_path) as found:
        yield found


async def by_hand(place):
    await place.run("caserver cert tool")
    await place.wait(QUIET)


async def with_once(place):
    job = await place.fleet.checked("job", "tool", confirms=False)
    await job.report(is_last=True)
    await place.fleet.stop(job)


async def findings(place):
    checks = json.loads((await place.type(["doctor", "-format=json"])).text)["Checks"]
    return [("WARN" if each["IsWarning"] else "FAIL", each["Result"]) for each in checks if each["Remedy"]]


def rows(text):
    """Return the state and the column Checked of each holder in a table."""
    found = re.findall(r"^[0-9a-f]{8}  \w+ +(.+?)  +(\w+) +(yes|no)\b", text, re.MULTILINE)
    return {holder: (state, checked) for holder, state, checked in found}


async def test_one_table_has_each_holder_with_its_state(place):
    await place.fleet.stop(await place.host("off", "db"))
    await place.fleet.checked("plain", "db", extra={"Verified": False})
    await (await place.host("bad", "db")).report(Obstacle="CommandFailed")

    text = await place.run("caserver holders")

    assert [*rows(text).items()] == [
        ("host bad", ("failing", "no")),
        ("host off", ("offline", "no")),
        ("host plain", ("current", "no")),
        ("host api-1", ("current", "yes")),
        ("host web-1", ("current", "yes")),
    ]
    assert text.endswith("Holders: 3 current (2 checked), 1 offline, 1 failing.\n")


@pytest.mark.parametrize("fetch", [by_hand, with_once])
async def test_a_leaf_that_was_fetched_once_neither_warns_nor_holds_up_a_rotation(place, fetch):
    await fetch(place)
    assert await findings(place) == []

    text = await place.run("caserver rotate -wait")
    await place.wait(3 * QUIET)

    assert "were fetched once and keep working: tool on " in text
    assert "block" not in text
    assert await findings(place) == []
    assert "holders -wait" not in await place.run("caserver status")


@pytest.mark.parametrize("fetch", [by_hand, with_once])
async def test_without_a_cross_signature_a_rotation_waits_for_such_a_leaf(place, fetch):
    await fetch(place)

    code, text = await place.type([*FORCED.split()[1:], "-wait"])

    assert (code, "block -wait" in text, "keep working" in text) == (1, True, False), text


async def test_a_host_whose_agent_has_fallen_silent_warns_beside_its_single_run(place):
    agent = await place.host("db-1", "db")
    job = await place.fleet.sibling(agent, "1")
    job.service, job.configured = "db", None
    await job.report(is_last=True)
    await place.fleet.stop(agent, job)

    await with_once(place)

    assert ("WARN", "1 of 4 is offline: db-1") in await findings(place)


@pytest.mark.parametrize("fetch", [by_hand, with_once])
async def test_revoke_asks_as_soon_as_only_such_leaves_remain_and_its_line_works(place, fetch):
    await fetch(place)
    began = place.clock.monotonic()

    code, text = await place.type(["revoke", "-service=api"])

    assert (code, place.clock.monotonic() - began <= 10, [*rows(text).values()]) == (1, True, [("offline", "no")]), text
    assert re.findall(r"caserver .*", text) == ["caserver revoke -continue -skip-away"]
    assert (await place.run("caserver revoke -continue -skip-away")).splitlines()[-1].startswith("Revoked: ")


async def test_skipped_holders_share_one_warning_and_only_a_checked_program_fails(place):
    unchecked = [await place.fleet.checked(name, "db", extra={"Verified": False}) for name in ("one", "two")]
    await place.fleet.stop(*unchecked, await place.host("nginx", "db"))

    await place.run("caserver revoke -service=api -skip-away")

    (failure, text), *warnings = sorted(each for each in await findings(place) if " on host " in each[1])
    assert (failure, text.partition(":")[0]) == ("FAIL", "db on host nginx")
    assert warnings == [("WARN", "offline, and without the present roots: db on host one, db on host two")]
    # The command dismisses all services of that holder, so its condition must not name only one.
    assert "only if every service on host one no longer runs" in " ".join((await place.type(["doctor"])).text.split())


async def test_a_forgotten_reload_stands_out_before_and_after_a_revocation(place):
    nginx = await place.fleet.checked("edge", "nginx", confirms=False)
    await place.fleet.checked("laptop", "client", confirms=False, extra={"SelfReload": True})

    plan = await place.run("caserver revoke -service=api -dry-run")
    text = await place.run("caserver revoke -service=api")

    assert [*rows(plan)] == [*rows(text.partition("Removed the root")[0])] == ["host edge"]
    assert re.fullmatch(
        r"Revoked: service api\. But nothing shows that .*: nginx on host edge\.", text.splitlines()[-1]
    )
    assert "No check has seen that the old root is gone in client on host laptop." in text
    assert re.search(r"\nedge .* nginx: nothing shows that its program loads", await place.run("caserver hosts"))
    assert [result.partition(":")[0] for _, result in await findings(place)] == ["nginx on host edge"]

    async def set_exec():
        nginx.confirms = True

    await Operator(place, Hand("set exec to the reload command", set_exec)).repair()


@pytest.mark.parametrize("command", ["rotate -wait", "revoke -host=thief"])
async def test_in_a_tidy_fleet_a_change_prints_at_most_twelve_lines(place, command):
    await place.fleet.checked("thief", "db")
    await place.fleet.checked("plain", "db", extra={"Verified": False})

    assert len((await place.run(f"caserver {command}")).splitlines()) <= 12


async def test_the_list_of_hosts_tells_a_single_run_from_a_silent_agent(place):
    await with_once(place)
    await place.fleet.stop(await place.host("off", "db"))

    text = await place.run("caserver hosts")

    assert re.findall(r"(?m)^(\w+) .* offline .*(with -once|out of contact)", text) == [
        ("job", "with -once"),
        ("off", "out of contact"),
    ]


async def test_a_host_whose_next_single_run_is_overdue_gets_a_warning_before_its_leaf_expires(place):
    await place.run("caserver services set tool -ttl=30m")
    fresh = await place.fleet.checked("fresh", "db", confirms=False)
    await fresh.report(is_last=True)
    await place.fleet.stop(fresh)
    await with_once(place)
    await place.wait(20 * 60)
    assert await findings(place) == []

    await place.wait(7 * 60)

    assert "run the agent of job with -once again" in " ".join((await place.run("caserver doctor")).split())


async def test_a_closed_port_has_its_row_in_the_result_of_a_revocation(place):
    await place.fleet.checked("stopped", "db", confirms=False, extra={"PortClosed": True})

    assert [*rows(await place.run("caserver revoke -service=api"))] == ["host stopped"]


async def test_the_released_count_of_awaited_holders_keeps_a_leaf_that_goes_on_working(place):
    await by_hand(place)
    await place.run("caserver rotate -wait")

    found = await place.fleet.survey()

    assert (found["Awaited"], found["AwaitedAway"], found["KeepWorking"]["Total"]) == (1, 1, 1)
    assert "For " not in await place.run("caserver holders")


async def test_a_denied_holder_is_not_among_the_checked_current_ones(place):
    await place.run("caserver services deny web")

    assert (await place.run("caserver holders")).endswith("Holders: 1 current (1 checked), 1 failing.\n")


async def test_a_leaf_that_may_belong_to_a_pod_is_never_current(place):
    record_leaves(place.fleet.world, "tool")
    await place.wait(QUIET)

    text = await place.run("caserver holders")

    assert rows(text)["unknown holders"] == ("offline", "no")
    assert "may belong to a pod" in text


async def test_a_rotation_does_not_wait_for_unknown_readers_under_two_former_roots(place):
    for _ in range(2):
        record_leaves(place.fleet.world, "tool", is_cached=True)
        read(await put(place.fleet.world, "/v1/connect/ca/rotate"))
    await place.wait(3 * QUIET)

    assert "Finished" in await place.run("caserver holders -wait")
