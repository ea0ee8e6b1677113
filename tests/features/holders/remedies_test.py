"""The remedy of a holder fits the evidence, and its command works when it is typed."""

import asyncio
import json
import re
import shlex

import pytest

from caserver.cli import main
from caserver.health.reported import REVOKING
from tests.testkit.api import checked_fleet, machines
from tests.testkit.api.acl_world import MASTER
from tests.testkit.api.led_fleet import QUIET
from tests.testkit.api.revoking import Agent
from tests.testkit.cli import at_leader

fleet = checked_fleet.fleet
run = at_leader.run


@pytest.fixture
def world(fleet):
    return fleet.world


async def type_commands(run, output, verb):
    """Type each line of an output that ends with a command, and return their number."""
    lines = re.findall(rf"(?:run: |^  )caserver ({verb} .*)", output, re.MULTILINE)
    for line in lines:
        await run(line)
    return len(lines)


async def remedies(run):
    return [holder["Remedy"] for holder in json.loads(await run("holders -format=json"))["Blockers"]["Named"]]


async def test_each_offline_agent_has_a_dismissal_to_type(fleet, run):
    await fleet.stop(await fleet.checked("web-1"), await fleet.checked("web-2"))
    output = await run("holders")

    assert output.count("with all its services is gone for good") == 1
    assert await type_commands(run, output, "holders dismiss") == 2
    assert await remedies(run) == []


async def test_a_connected_agent_is_neither_started_nor_dismissed(fleet, run):
    web = await fleet.checked("web-1")
    web.follow = web.report  # it stays in contact, but ignores the new root
    await run("rotate")
    await fleet.pass_time(300)

    found = {each["Remedy"] for each in (await fleet.survey())["Holders"] if each["Reason"] == "Silent"}

    assert found == {"read the log of its agent, which is connected; if the log has no error, restart the agent"}


async def test_a_host_that_a_restore_has_dropped_joins_again(fleet, run):
    backup = await machines.save(fleet.world)
    lost = await fleet.checked("web-1")
    await machines.restore(fleet.world, backup)
    (holder,) = (await fleet.survey())["Holders"]
    assert (holder["ID"], holder["State"]) == (lost.id[:8], "failing")
    await fleet.stop(lost)
    output = await run("holders")

    assert ("a restore has dropped its host" in output, "join the machine again" in output) == (True, True)
    await fleet.checked("web-1")
    assert await type_commands(run, output, "holders dismiss") == 1
    assert lost.id[:8] not in await run("holders")


async def test_a_denied_service_is_allowed_only_on_a_condition(fleet, run):
    await fleet.checked("web-1")
    await run("services deny web")

    (remedy,) = await remedies(run)

    assert remedy.startswith(
        "only if the service has ended for good, stop its agent, because the host has no other service; "
        "then run `caserver hosts delete web-1`; only if "
    )
    assert await type_commands(run, remedy, "services allow") == 1
    assert await remedies(run) == []


@pytest.mark.parametrize(
    "form",
    ["{id}", "{name}", "{short}", "{service} on {name}", "{service} on {short}", "{service}", "{account}", "127.0.0.1"],
)
async def test_each_printed_name_of_a_holder_dismisses_it(fleet, run, form):
    await run("cert tool")
    await fleet.pass_time(QUIET)
    (holder,) = (await fleet.survey())["Blockers"]["Named"]
    name, account = holder["Holder"], holder["Holder"].split()[1]
    given = form.format(
        id=holder["ID"], name=name, short=name.replace(account, account[:8]), service="tool", account=account
    )

    assert "Dismissed 1 holder" in await run(f"holders dismiss '{given}'")
    assert await remedies(run) == []
    assert "Nothing changes" in await run(f"holders dismiss '{given}'")


async def test_a_name_that_fits_several_holders_dismisses_none(fleet, run):
    await fleet.stop(first := await fleet.checked("tool-1", "tool"), await fleet.checked("tool-2", "tool"))

    assert f"{first.id[:8]} for tool on host tool-1" in await run("holders dismiss tool", 1)
    assert len(await remedies(run)) == 2


async def test_a_host_wins_over_the_service_with_its_name(fleet, run):
    await fleet.stop(await fleet.checked("tool", "web"), await fleet.checked("other", "tool"))

    assert "1 holder:\n  web on host tool\n" in await run("holders dismiss tool")


async def test_a_service_in_the_name_spares_the_other_leaves_of_a_token(fleet, run):
    await run("cert one")
    await run("cert two")
    await fleet.pass_time(QUIET)

    await run("holders dismiss one")

    assert [holder["Service"] for holder in (await fleet.survey())["Blockers"]["Named"]] == ["two"]


async def test_a_printed_command_reaches_the_servers_by_the_flags_of_the_user(fleet, run, capsys, tmp_path):
    await fleet.stop(await fleet.checked("web-1"))
    (file := tmp_path / "my token").write_text(MASTER)
    elsewhere = {"CASERVER_HTTP_ADDR": f"unix://{tmp_path}/no-server"}
    flags = [f"-http-addr={at_leader.address(fleet.world)}", f"-token-file={file}"]
    assert await asyncio.to_thread(main, ["holders", *flags], elsewhere) == 0

    (line,) = re.findall("run: caserver (.*)", capsys.readouterr().out)

    assert await asyncio.to_thread(main, shlex.split(line), elsewhere) == 0
    assert await remedies(run) == []


async def revocation_remedy(run):
    checks = json.loads(await run("doctor -format=json", None))["Checks"]
    (remedy,) = (check["Remedy"] for check in checks if check["Code"] == REVOKING)
    return remedy


@pytest.mark.slow
async def test_the_remedy_of_a_blocked_revocation_is_that_of_its_blocker(fleet, run):
    await fleet.stop(await fleet.checked("web-1"))
    await fleet.finish(host="shop-1")
    assert await fleet.run_for(60, step=10) is None

    remedy = await revocation_remedy(run)

    assert remedy.startswith("for the offline holders, start the agent")
    assert remedy.endswith("cannot return now, run: caserver revoke -continue -skip-away")
    await fleet.finish("skip-away")
    assert await fleet.run_for(120) is not None


async def test_the_dismissal_of_an_agent_names_all_its_services(fleet, run):
    agent = await fleet.checked("both", "one")
    await run("hosts update both -service=one -service=two")
    fleet.holders.append(other := Agent(**vars(agent) | {"service": "two", "root_id": ""}))
    agent.configured = other.configured = "one", "two"
    await other.follow()
    await fleet.stop(agent, other)

    assert "2 holders:\n  one on host both\n  two on host both\n" in await run("holders dismiss one")
