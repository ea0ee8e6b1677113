"""After a rotation without a cross-signature, the check of the chains goes by what the holders have confirmed."""

import json

import pytest
from cryptography import x509

from caserver.common.text import pem
from caserver.common.text.fields import ROOT_ID_SHOWN
from tests.testkit.api.acl_world import MASTER
from tests.testkit.api.fleet_changes import restore, save
from tests.testkit.api.holder_reports import add_file_partner, hidden_agent
from tests.testkit.api.revoking import Agent
from tests.testkit.builders.company import Company
from tests.testkit.cli import at_fleet
from tests.testkit.cli.at_fleet import DAY, SETTLED
from tests.testkit.cli.narration import PLAIN, follow

fleet, run = at_fleet.fleet, at_fleet.run
FORCE = "rotate -force-without-cross-signing"


async def chains(run, command="doctor"):
    printed = "{" + (await run(f"{command} -format=json")).partition("{\n")[2]  # after the log of the server
    return [each for each in json.loads(printed)["Checks"] if each["Name"] == "chains" and each["Remedy"]]


async def test_the_chains_fail_only_until_the_last_holder_has_confirmed_the_new_root(fleet, run):
    web, db = await fleet.agent("web-1"), await fleet.agent("db-1", "db")
    await run(FORCE)
    await web.follow()
    assert "FAIL chains: services that know only root" in await run("status")

    await db.follow()

    (status,), (doctor,), (released,) = [await chains(run, each) for each in ("status", "doctor", "connect ca doctor")]
    assert [each["IsWarning"] for each in (status, doctor, released)] == [True, True, True]
    assert doctor["Remedy"].startswith("all known holders have confirmed the new root")


async def test_the_chains_never_pass_because_the_program_of_a_deleted_host_may_still_run(fleet, run):
    web, db = await fleet.agent("web-1"), await fleet.agent("db-1", "db")
    await run(FORCE)
    await web.follow()
    await run("hosts delete db-1")
    assert not db.accepts(web.leaf)

    (found,) = await chains(run)

    assert "reject new leaves" in found["Result"]
    assert "deleted hosts" in found["Remedy"]


async def test_a_finished_rotation_says_that_a_program_may_not_have_loaded_its_files(fleet):
    await fleet.agent("db-1", "db", confirms=False)

    await fleet.in_thread(
        lambda call, pause: follow(lambda: call(fleet.survey()), fleet.told.append, pause, printer=PLAIN)
    )

    assert "may still use their old files: db on host db-1." in fleet.told[-1]


async def test_a_finished_rotation_claims_no_root_for_a_holder_without_a_report(fleet, run):
    await fleet.token("db")
    await run(FORCE)
    await fleet.pass_time(SETTLED)

    await fleet.in_thread(
        lambda call, pause: follow(lambda: call(fleet.survey()), fleet.told.append, pause, printer=PLAIN)
    )

    assert "Finished: no holder is known to be behind." in fleet.told[-1]


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("other", ["only writes", "cannot report", "partner", "unknown"])
async def test_the_chains_fail_while_a_holder_has_not_confirmed_the_new_root(fleet, run, other):
    await fleet.agent("web-1")
    if other == "partner":
        await add_file_partner(fleet)
    elif other == "only writes":
        await fleet.agent("db-1", "db", confirms=False)
    else:
        (await fleet.token("db")).is_running = other != "unknown"
    if other == "unknown":
        fleet.restart_servers()
    await run(FORCE)
    await fleet.pass_time(SETTLED)

    (found,) = await chains(run)

    former = next(root.id for root in fleet.state.roots if root != fleet.state.active_root)[:ROOT_ID_SHOWN]
    assert (found["Result"].endswith("reject new leaves"), found["IsWarning"]) == (True, False)
    assert found["Remedy"].endswith(f"caserver roots withdraw {former}") == (other != "unknown")


async def test_confirmations_hide_no_fault_of_the_new_chain(fleet, run, tmp_path):
    agent, top = await fleet.agent("web-1"), Company.root(fleet.world.clock.now())
    middle = top.below(without=[x509.KeyUsage])
    csr = pem.only(await run("roots csr"), pem.REQUEST_LABELS, "CSR").pem
    (tmp_path / "chain").write_text(middle.sign(csr) + middle.pem + top.pem)
    await run(f"roots install-chain -force-without-cross-signing {tmp_path}/chain")
    assert [each["IsWarning"] for each in await chains(run)] == [False]

    await agent.follow()

    of_former, of_active = await chains(run)
    assert (of_former["IsWarning"], of_active["IsWarning"], "holders" in of_active["Remedy"]) == (True, True, False)


@pytest.mark.slow
async def test_the_chains_never_advise_to_withdraw_the_active_root(fleet, run, tmp_path):
    agent, top = await fleet.agent("web-1"), Company.root(fleet.world.clock.now())
    csr = pem.only(await run("roots csr"), pem.REQUEST_LABELS, "CSR").pem
    (tmp_path / "chain").write_text(top.sign(csr, days=4) + top.pem)
    await run(f"roots install-chain -force-without-cross-signing {tmp_path}/chain")
    await agent.follow()
    await fleet.world.clock.advance(4 * DAY + 1)  # the intermediate expires before the old root is removed

    found = await chains(run)

    assert [(each["IsWarning"], "withdraw" in each["Remedy"]) for each in found] == [(False, False)], found


@pytest.mark.parametrize("loss", ["restart", "restore"])
async def test_the_chains_do_not_pass_while_the_servers_may_have_forgotten_a_holder(fleet, run, loss):
    web = await fleet.agent("web-1")
    backup = await save(fleet)
    forgotten = Agent(fleet.world, "db", MASTER, is_transient=True)  # a Python program that then loses contact
    await forgotten.follow()
    if loss == "restore":
        await restore(fleet, backup)
    fleet.restart_servers()
    await run(FORCE)
    await fleet.pass_time(SETTLED)
    assert not forgotten.accepts(web.leaf)

    (found,) = await chains(run)

    assert found["Result"].endswith("reject new leaves")
    assert "doctor -tls" in found["Remedy"]


async def test_the_chains_fail_while_the_program_of_a_replaced_agent_may_run(fleet, run):
    await hidden_agent(fleet)
    await run(FORCE)
    await fleet.pass_time(SETTLED)

    (found,) = await chains(run)

    assert (found["IsWarning"], "withdraw" in found["Remedy"]) == (False, False)


async def test_without_any_holder_the_chains_fail_and_both_spellings_have_one_remedy(run):
    await run(FORCE)

    (short,), (released,) = await chains(run), await chains(run, "connect ca doctor")

    assert "no holder is known to be behind. Check" in short["Remedy"]
    assert released["Remedy"] == short["Remedy"]
