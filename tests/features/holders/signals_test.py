"""Commands and metrics show what the holders report, and cost little while nothing is wrong."""

import asyncio
import json
import re

import pytest

from caserver.cli.ca.revoke import SETTLE
from caserver.cli.ca.status import status_line
from caserver.health.holders import check_holders, check_revocation, revocation_seconds
from caserver.server.api.metrics import NAMED
from caserver.server.holders import risks
from caserver.server.holders.reasons import WORDS
from caserver.server.internode.releases import Release
from tests.testkit.api.acl_world import MASTER, get, put
from tests.testkit.api.fleet_changes import HEADERS, go_below_a_company, restore, save
from tests.testkit.api.revoking import fleet_of, read
from tests.testkit.api.world import waiting
from tests.testkit.cli import at_fleet
from tests.testkit.cli.at_fleet import DAY, HOUR, SETTLED
from tests.testkit.doubles.fakes import settle
from tests.testkit.rigs.receipts import record_leaves

fleet = at_fleet.fleet
run = at_fleet.run

STATUS, METRICS = "/v1/connect/ca/status", "/v1/agent/metrics?format=prometheus"
PROBLEM, REMEDY = map(str, WORDS["CommandFailed"])


async def scrape(fleet):
    """Return the series about holders."""
    found = re.findall(r"^caserver_(holders?_.*) (\d+)$", (await get(fleet.world, METRICS)).text, re.MULTILINE)
    assert len(found) == len(dict(found))
    return {series: int(value) for series, value in found if int(value) or series.startswith("holder_")}


async def surveys(fleet):
    return (await scrape(fleet))["holders_surveys_total"]


async def checks(fleet):
    """Return what ``doctor`` says of the holders, each with the seconds until it breaks."""
    now = fleet.world.clock.now()
    return [
        (
            "WARN" if each.is_warning else "FAIL" if each.remedy else "OK",
            each.result,
            each.fails_at and (each.fails_at - now).total_seconds(),
        )
        for each in check_holders(await fleet.survey(), now)
        if each.name == "holders"
    ]


async def rotate(fleet):
    read(await put(fleet.world, "/v1/connect/ca/rotate"))


async def token_with(fleet, rules):
    policy = read(await put(fleet.world, "/v1/acl/policy", {"Name": rules.split()[0], "Rules": rules}))
    return read(await put(fleet.world, "/v1/acl/token", {"Policies": [{"ID": policy["ID"]}]}))["SecretID"]


async def test_every_signal_shows_a_failing_reload_with_one_root_until_the_repair(fleet, run):
    web, _ = await fleet.agent("web-1"), await fleet.agent("db-1", "db", confirms=False)
    operator, acl = await token_with(fleet, 'operator = "read"'), await token_with(fleet, 'acl = "read"')
    commands = {f"connect ca {each}": operator for each in ("doctor", "status", "leaves", "leaves -root=former")}
    commands["acl host list"] = acl
    assert "OK holders 2 current (1 checked)\n" in await run("connect ca doctor")
    await fleet.world.clock.advance(90)

    await web.report(Obstacle="CommandFailed")

    shown = {words: await run(words, token) for words, token in reversed(commands.items())}
    at = fleet.world.clock.now()
    assert [words for words, text in shown.items() if PROBLEM not in text or REMEDY not in text] == []
    assert f"FAIL holders web on host web-1: {PROBLEM}\n -> {REMEDY}\n" in shown["connect ca doctor"]
    for words in ("connect ca status", "connect ca leaves"):
        assert f"web host web-1 CommandFailed {at:%FT%TZ}\n" in shown[words]
    assert f"Last Contact: {at:%F %T} +0000 UTC\n Fails: web: CommandFailed" in shown["acl host list"]
    assert (await scrape(fleet)).items() > {
        'holders_failing{reason="CommandFailed"}': 1,
        'holder_fails{service="web",holder="host web-1",reason="CommandFailed"}': 1,
    }.items()
    hosts = read(await get(fleet.world, "/v1/acl/hosts/status", acl))
    assert (hosts["Failing"], [each["Name"] for each in hosts["Hosts"]]) == (1, ["web-1", "db-1"])
    assert await fleet.codes() == []

    await web.report()

    assert [*await scrape(fleet)] == ["holders_surveys_total"]
    assert [words for words, token in commands.items() if PROBLEM in await run(words, token)] == []


async def test_a_host_counts_as_confirmed_only_with_the_present_roots_and_no_problem(fleet):
    async def fine():
        hosts = read(await get(fleet.world, "/v1/acl/hosts/status"))["Hosts"]
        return {each["Name"]: kind for each in hosts for kind in ("Confirmed", "Written") if each.get(kind)}

    web = await fleet.agent("web-1")
    await fleet.agent("web-2", confirms=False)
    await fleet.agent("web-3")
    await fleet.host("web-4")
    await fleet.holders[2].report(Obstacle="CommandFailed")
    assert await fine() == {"web-1": "Confirmed", "web-2": "Written"}

    await rotate(fleet)
    assert await fine() == {}
    await web.follow()
    await fleet.world.clock.advance(1)
    assert await fine() == {"web-1": "Confirmed"}


async def test_a_host_shows_when_each_service_has_last_reported_that_nothing_is_loading(fleet):
    async def settled_at():
        (host,) = read(await get(fleet.world, "/v1/acl/hosts"))
        return host["SettledAt"]["web"]

    web = await fleet.agent("web-1")
    first = await settled_at()
    await fleet.world.clock.advance(10)
    assert await settled_at() == first

    await web.report(Obstacle="Loading")
    assert await settled_at() is None

    await web.report()
    second = await settled_at()
    await web.report()  # within the same second
    assert len({None, first, second, await settled_at()}) == 4


async def test_the_host_list_shows_no_other_holder(fleet, run):
    await fleet.agent("web-1")
    await fleet.reporting(await fleet.token(), obstacle="CommandFailed")

    assert ["Problems" in each for each in json.loads(await run("acl host list -format=json"))] == [False]
    assert read(await get(fleet.world, "/v1/acl/hosts/status"))["Failing"] == 0


async def test_a_blocking_query_ends_with_a_failure_but_not_with_a_healthy_report(fleet):
    agent = await fleet.agent("web-1")
    index = (await get(fleet.world, STATUS)).headers["X-Consul-Index"]
    asked = await waiting(fleet.world, f"{STATUS}?index={index}&wait=60s&token={MASTER}")
    await agent.report()
    await fleet.world.clock.advance(20)
    assert not asked.done()

    await agent.report(Obstacle="NotLoaded")
    await fleet.world.clock.advance(1)

    assert status_line(read(await asked)).endswith("failing: web on host web-1 (NotLoaded)")


@pytest.mark.slow
async def test_a_stopped_host_causes_a_census_a_minute_and_leaves_with_its_deletion(fleet):
    stopped = await fleet.agent("web-1")
    await rotate(fleet)
    await fleet.world.clock.advance(SETTLED)
    before = await surveys(fleet)
    for _ in range(13):
        await fleet.world.clock.advance(5)
        assert (await scrape(fleet))["holders_at_risk"] == 1
    assert await surveys(fleet) == before + 1

    await fleet.world.fetch("DELETE", f"/v1/acl/host/{stopped.id}", HEADERS)

    assert "holders_at_risk" not in await scrape(fleet)


@pytest.mark.slow
async def test_a_host_that_joins_a_large_fleet_shows_its_leaf_before_the_next_census(fleet):
    for number, leaf in enumerate(record_leaves(fleet.world, *["db"] * 4000)):
        fleet.world.node.receipts.note(leaf, f"address {number}")
    before = await surveys(fleet)

    await fleet.agent("web-1")

    (host,) = read(await get(fleet.world, "/v1/acl/hosts"))
    assert (host["Confirmed"], host.get("LacksLeaf", False), await surveys(fleet)) == (["web"], False, before)


@pytest.mark.slow
async def test_in_a_large_fleet_a_report_causes_a_census_only_now_and_then(fleet):
    agent = await fleet.agent("web-1")
    for number, leaf in enumerate(record_leaves(fleet.world, *["db"] * 4000)):
        fleet.world.node.receipts.note(leaf, f"address {number}")
    before = await surveys(fleet)
    await agent.report(Obstacle="CommandFailed")
    assert await scrape(fleet) == {"holders_surveys_total": before}

    await fleet.world.clock.advance(2)

    assert (await scrape(fleet))['holders_failing{reason="CommandFailed"}'] == 1


async def test_a_scrape_does_not_wait_for_a_server_that_hangs():
    async with fleet_of(dev=False, leader="n2") as fleet:
        await (await fleet.agent("web-1")).report(Obstacle="WriteFailed")
        before, hangs = await scrape(fleet), asyncio.Event()

        class Hanging:
            node = fleet.world.hop.servers["n2"].node

            async def execute(self, *_):
                hangs.set()
                await asyncio.Event().wait()

        fleet.world.hop.servers["n2"] = Hanging()
        asked = asyncio.ensure_future(scrape(fleet))
        await hangs.wait()
        await fleet.world.clock.advance(0.5)

        assert await asked == before | {"holders_surveys_total": 2}
        await fleet.world.clock.advance(1)
        await settle()


@pytest.mark.slow
async def test_a_moving_holder_is_only_counted_and_a_stopped_one_breaks_with_its_leaf(fleet, run):
    await fleet.agent("web-1")
    seen = fleet.world.clock.now()
    await rotate(fleet)
    assert await checks(fleet) == [("OK", "1 updating", None)]

    await fleet.world.clock.advance(HOUR)

    text = f"web on host web-1: it has not confirmed the change (last contact: {seen:%FT%TZ}); its leaf will expire"
    left = 71 * HOUR - 60  # leaves are backdated
    assert await checks(fleet) == [("WARN", text, left)]
    series = 'holder_breaks_in_seconds{service="web",holder="host web-1",reason="Silent"}'
    assert (await scrape(fleet))[series] == left
    status = await run("connect ca status")
    assert f"Behind: web on host web-1 (Silent, last contact {seen:%FT%TZ})" in status
    assert "its leaf will expire (breaks in " in status
    assert f"web host web-1 Silent {seen:%FT%TZ}\n" in await run("connect ca leaves")
    assert "Behind: web: Silent" in await run("acl host list")
    await fleet.world.clock.advance(2 * DAY)
    assert await checks(fleet) == [("FAIL", text, left - 2 * DAY)]


async def test_a_program_with_old_roots_is_named_with_the_second_in_which_it_breaks():
    """It loads its new leaves, but its restart for the roots never comes."""
    async with fleet_of(config={"LeafCertTTL": "240h"}) as fleet:
        stale = await fleet.reporting(await fleet.token())
        peer, old = await fleet.token("db"), stale.roots
        await rotate(fleet)
        fleet.world.clock.jump(15 * DAY)
        await fleet.world.clock.advance(1)
        await stale.renew()
        await stale.follow()
        stale.roots = old
        await stale.report(Obstacle="CommandFailed")

        ((verdict, text, seconds),) = await checks(fleet)

        assert (verdict, text.endswith(risks.LACKS_ROOT)) == ("FAIL", True)
        fleet.world.clock.jump(seconds - 1)
        read(await peer.renew())
        assert stale.accepts(peer.chain)
        await fleet.world.clock.advance(1)
        read(await peer.renew())
        assert not stale.accepts(peer.chain)


async def test_a_restart_that_is_due_in_time_is_no_risk(fleet):
    agent = await fleet.agent("etcd-1")
    await rotate(fleet)
    await fleet.world.clock.advance(SETTLED)

    await agent.report(Obstacle="RestartDue", DueIn=600)

    assert [each[0] for each in await checks(fleet)] == ["OK"]
    await fleet.world.clock.advance(700)
    assert [each[0] for each in await checks(fleet)] == ["WARN"]


async def test_the_time_of_a_planned_restart_is_no_grace(fleet):
    agent = await fleet.agent("etcd-1")
    await rotate(fleet)

    await agent.report(Obstacle="RestartDue", DueIn=600)

    (holder,) = (await fleet.survey())["Holders"]
    assert (holder["DueAt"] is not None, holder["PendingUntil"]) == (True, None)


@pytest.mark.slow
async def test_a_holder_that_force_has_cut_off_fails_only_if_a_check_has_seen_its_program(fleet):
    _, stopped, by_hand = await fleet.agent("web-1"), await fleet.agent("web-2"), await fleet.token("db")
    stopped.is_running = by_hand.is_running = False
    await fleet.revoke({"host": "web-1"}, force=True)

    found = [(verdict, text.rpartition("; ")[2].partition(":")[0]) for verdict, text, _ in await checks(fleet)]

    assert found == [("FAIL", risks.REFUSES_PEERS), ("WARN", "offline, and without the present roots")]
    assert (await scrape(fleet))["holders_at_risk"] == 1


@pytest.mark.slow
async def test_a_liar_fills_no_list_and_hides_no_host(fleet):
    liar = await fleet.reporting(await fleet.token("a"))
    for number in range(150):
        liar.reporter, liar.name = f"{number:016x}", f"a{number}"
        await liar.report(Obstacle="WriteFailed", Roots=["0" * 16])
    await fleet.agent("web-1", obstacle="CommandFailed")

    series, found = await scrape(fleet), await checks(fleet)

    for name in ("holder_fails", "holder_breaks_in_seconds"):
        named = [each for each in series if each.startswith(name)]
        assert (len(named), sum("web-1" in each for each in named)) == (NAMED, 1)
    assert (series['holders_failing{reason="WriteFailed"}'], series["holders_at_risk"]) == (150, 151)
    assert [text for _, text, _ in found[100:]] == ["51 more report a failure", "51 more are behind"]
    assert "web-1" in str(found)


WAITS_FOR = {
    "confirms": "",
    "writes": "",
    "cannot report": "holders that cannot report",
    "serves the bundle": "readers of the bundle endpoint",
    "is behind": "holders that are behind and do not report",
    "does not exist": "new leaves (no other workload agent would confirm them)",
    "was restored": "unknown holders (a backup was restored)",
    "was deleted": "unknown holders (a host or token was deleted)",
}


async def add_other_host(fleet, other):
    if other in {"cannot report", "is behind"}:
        await fleet.host("web-2")
    elif other != "does not exist":
        await fleet.agent("web-2", confirms=other != "writes", extra={"ServesBundle": other == "serves the bundle"})
    if other == "is behind":
        await rotate(fleet)
        await fleet.pass_time(1)
    elif other == "was restored":
        await restore(fleet, await save(fleet))
    elif other == "was deleted":
        deleted = await fleet.agent("web-3")
        deleted.is_running = False
        read(await fleet.world.fetch("DELETE", f"/v1/acl/host/{deleted.id}", HEADERS))


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("other", WAITS_FOR)
async def test_doctor_foresees_the_time_of_a_revocation(fleet, other):
    await fleet.agent("web-1", confirms=other != "writes")
    await add_other_host(fleet, other)
    found = await fleet.survey()
    foreseen = revocation_seconds(found, settle=SETTLE, pause=0)  # these agents run no command
    began = fleet.world.clock.monotonic()

    assert (await fleet.revoke({"host": "web-1"}))["RootIDs"] == []

    spare = 2 if other == "does not exist" else 1  # one wait may cover the next, and the thief needs none at the end
    assert 0 <= foreseen - int(fleet.world.clock.monotonic() - began) <= spare * SETTLE
    assert (found["Revocation"]["WaitsFor"], found["Unable"]) == (WAITS_FOR[other], int(other == "cannot report"))


async def test_doctor_counts_the_reloads_of_agents_that_still_move(fleet):
    for name in ("web-1", "web-2"):
        await fleet.agent(name)
    await rotate(fleet)
    found = await fleet.survey()

    assert (found["Confirmed"], found["Moving"]) == (0, 2)
    assert "up to 10 s for reloads" in check_revocation(found, settle=SETTLE, pause=5).result


@pytest.mark.parametrize("other", ["confirms", "cannot report"])
async def test_without_presence_doctor_says_that_a_revocation_waits_for_a_leaf_that_nothing_may_renew(fleet, other):
    await fleet.agent("web-1")
    await add_other_host(fleet, other)

    text = check_revocation(await fleet.survey() | {"Blockers": None}, settle=SETTLE, pause=5).result

    assert text.endswith("; it also waits until you renew any leaf that was fetched by hand") == (other != "confirms")


async def test_without_holders_doctor_does_not_say_that_some_cannot_report(run):
    text = await run("connect ca doctor")

    assert "holders none has a leaf\n" in text
    assert "30 s for new leaves (no other workload agent would confirm them)" in text


@pytest.mark.slow
async def test_doctor_advises_a_limit_that_makes_a_revocation_fast(fleet, run):
    await run("connect ca update CSRMaxPerSecond=10")
    for number, leaf in enumerate(record_leaves(fleet.world, *["db"] * 2000)):
        fleet.world.node.receipts.note(leaf, f"address {number}")

    (command,) = re.findall(
        r"WARN revocation revoke would take about 5 min.*\n.*caserver (.*)", await run("connect ca doctor")
    )
    await run(command)

    assert "OK revocation revoke would take about 51 s: 30 s for holders that cannot" in await run("connect ca doctor")


async def test_doctor_names_a_partner_that_needs_a_file(fleet):
    async with fleet_of(seed=2, cluster_id="838f036d-2872-2c69-9558-000000000002") as other:
        partner = {"Profile": "file", "TrustDomain": "eu.example", "Bundle": other.state.active_root.pem}
    read(await put(fleet.world, "/v1/connect/ca/partners", partner | {"Services": ["web"]}))

    text = check_revocation(await fleet.survey(), settle=SETTLE, pause=0).result

    assert ("30 s for partners" in text, text.endswith("your new files at eu.example")) == (True, True)
    for _ in range(2):  # the kept survey does not collect the partner
        assert await checks(fleet) == [
            ("OK", "1 current (none checked); no report comes from partner eu.example", None)
        ]
    await fleet.host("web-1")
    assert (await checks(fleet))[0][1].endswith("1 offline; no report comes from partner eu.example")


async def test_beside_an_older_server_no_holder_counts_as_confirmed():
    releases = {f"n{number}": Release("1.0", level) for number, level in enumerate((4, 4, 3), 1)}
    async with fleet_of(dev=False, leader="n2", releases=releases) as fleet:
        await fleet.agent("web-1")

        assert await checks(fleet) == [("OK", "1 current (none checked)", None)]


async def test_below_the_root_of_a_company_doctor_promises_no_time(fleet, run):
    await go_below_a_company(fleet)

    assert "OK revocation revoke would stop new leaves but keep this root" in await run("connect ca doctor")


@pytest.mark.slow
async def test_status_names_a_revocation_until_the_last_holder_has_confirmed_it(fleet, run):
    await fleet.agent("web-1")
    db = await fleet.agent("db-1", "db")
    db.obstacle = "CommandFailed"
    await fleet.revoke({"host": "web-1"})
    assert "Revocation is unfinished; unless it is running, run: " in await run("connect ca status")
    assert "a revocation is unfinished" in status_line(read(await get(fleet.world, STATUS)))

    db.obstacle = ""
    await fleet.revoke({})
    assert "unfinished" not in await run("connect ca status")
