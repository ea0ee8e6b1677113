"""Hosts whose last service ends, and hosts that are out of contact. An agent cannot run without a service."""

import json
import re
from functools import partial

import pytest

from caserver.health.cluster import check_hosts
from tests.features.advice.hands import STARTS_AGENT, hands_at, steal
from tests.testkit.api.led_fleet import QUIET
from tests.testkit.cli.scripted_answers import host
from tests.testkit.operator.obeying import DOCTOR, STATUS, Hand, Operator, wrong

REMOVES = "remove the service"


def stopping(agent):
    return Hand(r"stop (its|the) agent", lambda: setattr(agent, "is_running", False))


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("look", [STATUS, DOCTOR])
async def test_the_only_service_of_a_host_is_denied(place, look):
    db = await place.fleet.checked("db-1", "db")
    await place.run("caserver services deny db")
    await place.wait(10)
    operator = Operator(place, stopping(db), wrong(REMOVES), wrong(STARTS_AGENT), facts=["ended for good"])

    await operator.repair(look)

    assert operator.typed == ["caserver hosts delete db-1"]


async def test_a_host_stays_if_its_only_service_was_denied_for_a_while(place):
    await place.fleet.checked("db-1", "db")
    await place.run("caserver services deny db")
    await place.wait(10)
    operator = Operator(place, wrong("stop (its|the) agent"), facts=["may run again"])
    assert "db on host db-1 (failing): its service is denied" in " ".join((await place.run(STATUS)).split())

    await operator.repair()

    assert operator.typed == ["caserver services allow db"]


@pytest.mark.parametrize(
    "changes",
    [["hosts update db-1 -service=metrics"], ["hosts update db-1 -service=db -service=metrics", "services deny db"]],
    ids=["lost grant", "further grant"],
)
async def test_the_only_service_of_an_agent_ends(place, changes):
    db = await place.fleet.checked("db-1", "db")
    for change in changes:
        await place.run(f"caserver {change}")
    await place.wait(10)
    operator = Operator(place, stopping(db), wrong(REMOVES), facts=["agent has no other service"])

    await operator.repair()

    assert operator.typed == ["caserver hosts delete db-1"]


async def test_the_only_service_of_an_agent_with_a_token_is_denied(place):
    db = await place.fleet.reporting(await place.fleet.token("db"))
    await place.run("caserver services deny db")
    await place.wait(10)

    await Operator(place, stopping(db), wrong(REMOVES), facts=["agent has no other service"]).repair()


async def test_the_token_of_a_running_agent_has_lost_its_policy(place):
    await place.run("""caserver policies create batch '-rules=service "batch" { policy = "write" }'""")
    token = json.loads(await place.run("caserver tokens create -policy-name=batch -format=json"))
    holder = await place.fleet.holder("batch", token["SecretID"], token["AccessorID"])
    agent = await place.fleet.reporting(holder, configured=("batch",))
    await place.run("caserver policies delete batch")
    await place.wait(10)
    operator = Operator(place, wrong(REMOVES), facts=["token should have this service"])

    await operator.repair()

    assert operator.typed == [f"caserver tokens update {token['AccessorID']} -append-service-identity=batch"]
    assert (await agent.renew()).status == 200


async def test_the_former_token_of_an_agent_may_lose_its_service_at_once(place):
    agent = await place.fleet.reporting(await place.fleet.token("db"), configured=("db",))
    await place.wait(5)
    former = agent.id
    agent.token = json.loads(await place.run("caserver tokens create -service-identity=db -format=json"))["SecretID"]
    await agent.follow()
    place.fleet.connect()

    await place.run(f"caserver tokens update {former} -service-identity=other")
    await place.wait(5)

    assert "service:write" not in (await place.type(["doctor", "-wait=0s"])).text


async def test_a_name_that_is_not_expired_gets_no_advice_to_replace_it(place):
    await place.run("caserver invite cache-1 -service=cache -ttl=1m")
    assert "-ensure" not in (await place.type(["invite", "cache-1", "-service=cache"])).text

    await place.clock.advance(61)

    assert "-ensure" not in (await place.type(["invite", "cache-1", "-service=cache", "-uses=5"])).text


async def test_a_policy_for_another_datacenter_gets_a_warning(place):
    created = await place.run("caserver policies create batch -valid-datacenter=dc2")

    assert 'no effect, because -valid-datacenter lacks "dc1"' in created
    assert "Warning" not in await place.run("caserver policies update batch -valid-datacenter=dc1")


async def test_an_anonymous_token_that_gets_leaves_is_not_fit_for_production(place):
    rules = 'caserver policies {} open \'-rules=service_prefix "" {{ policy = "{}" }}\''.format
    await place.run(rules("create", "write"))
    await place.run("caserver tokens update 00000000-0000-0000-0000-000000000002 -policy-name=open")
    close = Hand("from the anonymous token", partial(place.run, rules("update", "read")))
    operator = Operator(place, close)

    await operator.repair()

    assert operator.typed == ["caserver tokens read 00000000-0000-0000-0000-000000000002"]


@pytest.mark.parametrize("look", [STATUS, DOCTOR, "revoke", "unfinished revocation"])
async def test_the_former_holder_of_an_agent_with_a_new_token_is_dismissed(place, look):
    agent = await place.fleet.reporting(await place.fleet.token("db"), reporter="c" * 16)
    stolen = await steal(place) if look not in {STATUS, DOCTOR} else (await place.host("thief")).leaf
    await place.fleet.give_new_token(agent)
    await place.wait(QUIET)
    operator = Operator(place, wrong(STARTS_AGENT), facts=["agent is the same"])

    assert "start the agent" not in (await place.type(["revoke", "-host=thief", "-dry-run"])).text
    if look == "unfinished revocation":
        await place.fleet.finish(host="thief")
        await place.wait(10)
    await (
        operator.achieve("caserver revoke -host=thief")
        if look == "revoke"
        else operator.repair(DOCTOR if look == DOCTOR else STATUS)
    )

    assert operator.typed[0].startswith("caserver holders dismiss")
    assert agent.accepts(stolen) == (look in {STATUS, DOCTOR})


async def test_the_former_holder_of_an_agent_that_has_joined_as_a_host_is_dismissed(place):
    await place.fleet.stop(await place.fleet.reporting(await place.fleet.token("db"), reporter="c" * 16))
    await place.fleet.checked("db-1", "db")
    operator = Operator(place, wrong(STARTS_AGENT), facts=["current under another name"])

    await operator.repair()

    assert [line.split()[1:3] for line in operator.typed] == [["holders", "dismiss"]]


async def test_each_denied_service_that_blocks_a_revocation_is_explained(place):
    await place.fleet.stop(await place.fleet.checked("off-1", "off"))
    await place.fleet.checked("db-1", "db")
    await place.run("caserver services deny db")
    await place.wait(10)

    text = " ".join((await place.run(STATUS)).split())

    assert text.count("for db on host db-1, its service is denied") == 1
    assert "for off on host off-1," not in text.partition("Next:")[0]


async def test_an_expired_invitation_is_replaced(place):
    line = "caserver invite cache-1 -service=cache -ttl=1m"
    await place.run(line)
    await place.clock.advance(61)

    assert "-ensure" in (await place.type(line.split()[1:])).text
    await Operator(place, Hand("with -ensure", lambda: f"{line} -ensure"), wrong("another name")).achieve(line)


@pytest.mark.parametrize(("former", "new"), [(5, 5), (5, 1), (1, 5)])
async def test_an_expired_join_token_for_several_hosts_frees_its_name(place, former, new):
    line = "caserver invite cache -service=cache -ttl=1m -uses={}".format
    await place.run(line(former))
    await place.clock.advance(61)

    await Operator(place, wrong("another name"), wrong("-ensure")).achieve(line(new))


@pytest.mark.parametrize("is_needed", [True, False])
async def test_one_host_is_away(place, is_needed):
    db = await place.fleet.checked("db-1", "db")
    await place.fleet.stop(db)
    checks = await place.type(["doctor"])
    operator = Operator(place, *hands_at(db), facts=[] if is_needed else ["no longer exists|gone for good"])

    await operator.repair()

    assert "has no service to run, run: caserver hosts delete db-1" in checks.text
    assert db.is_running == is_needed


@pytest.mark.parametrize(("silent", "command"), [(1, "caserver hosts delete off"), (2, "")])
def test_only_a_single_silent_host_is_named(silent, command):
    hosts = [
        host("1", "db", LastProofTime="2026-11-23T11:50:00Z"),
        host("2", "off", LastProofTime="2026-11-23T10:00:00Z"),
    ]
    status = {"Time": "2026-11-23T12:00:00Z", "Joined": 3, "Hosts": hosts, "Shared": 0, "MissingSinceRestore": 0}

    (check,) = check_hosts(status | {"Silent": silent})

    assert check.remedy.partition("run: ")[2] == command


async def test_status_counts_an_invitation_only_until_it_expires(place):
    await place.run("caserver invite db-1 -service=db -ttl=1m -out=db-1.join")
    assert "1 open invitation" in await place.run("caserver status")

    await place.wait(65)

    assert "expired" in await place.run("caserver hosts")
    assert "invitation" not in await place.run("caserver status")


@pytest.mark.parametrize("command", ["holders", "hosts", "services"])
async def test_every_list_shows_a_denied_service_as_failing(place, command):
    await place.fleet.checked("db-1", "db")
    await place.run("caserver services deny db")
    await place.wait(10)

    rows = (await place.type([command])).text.splitlines()

    assert [" db " in f" {row}" for row in rows if re.search(r"  failing", row)] == [True]
