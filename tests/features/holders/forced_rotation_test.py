"""After a rotation without a cross-signature, the check of the chains goes by what the holders have confirmed."""

import json

import pytest
from cryptography import x509

from caserver.common.text import pem
from tests.contract.acl_world import MASTER
from tests.contract.revoking import Agent
from tests.features.holders import signals_test
from tests.features.holders.reports_test import add_file_partner
from tests.features.holders.shared_names_test import hidden_agent
from tests.features.revocation.api_test import restore, save
from tests.testkit.builders.company import Company

fleet, run = signals_test.fleet, signals_test.run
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

    assert [await chains(run, each) for each in ("status", "doctor", "connect ca doctor")] == [[], [], []]
    assert "accept new leaves; all holders have confirmed the active root\n" in await run("doctor")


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
    await fleet.pass_time(signals_test.SETTLED)

    (found,) = await chains(run)

    assert (found["Result"].endswith("reject new leaves"), found["IsWarning"]) == (True, False)
    assert found["Remedy"].endswith("caserver roots withdraw ID") == (other != "unknown")


async def test_confirmations_hide_no_fault_of_the_new_chain(fleet, run, tmp_path):
    agent, top = await fleet.agent("web-1"), Company.root(fleet.world.clock.now())
    middle = top.below(without=[x509.KeyUsage])
    csr = pem.only(await run("roots csr"), pem.REQUEST_LABELS, "CSR").pem
    (tmp_path / "chain").write_text(middle.sign(csr) + middle.pem + top.pem)
    await run(f"roots install-chain -force-without-cross-signing {tmp_path}/chain")
    assert [each["IsWarning"] for each in await chains(run)] == [False]

    await agent.follow()

    assert [each["IsWarning"] for each in await chains(run)] == [True]


@pytest.mark.parametrize("loss", ["restart", "restore"])
async def test_the_chains_fail_while_the_servers_may_have_forgotten_a_holder(fleet, run, loss):
    web = await fleet.agent("web-1")
    backup = await save(fleet)
    forgotten = Agent(fleet.world, "db", MASTER, is_transient=True)  # a Python program that then loses contact
    await forgotten.follow()
    if loss == "restore":
        await restore(fleet, backup)
    fleet.restart_servers()
    await run(FORCE)
    await fleet.pass_time(signals_test.SETTLED)
    assert not forgotten.accepts(web.leaf)

    (found,) = await chains(run)

    assert (found["Result"].endswith("reject new leaves"), found["IsWarning"]) == (True, False)
    assert "the servers may not know all holders" in found["Remedy"]


async def test_the_chains_fail_while_the_program_of_a_replaced_agent_may_run(fleet, run):
    await hidden_agent(fleet)
    await run(FORCE)
    await fleet.pass_time(signals_test.SETTLED)

    (found,) = await chains(run)

    assert (found["IsWarning"], "withdraw" in found["Remedy"]) == (False, False)


async def test_without_any_holder_the_chains_fail_and_a_released_spelling_keeps_its_remedy(run):
    await run(FORCE)

    (short,), (released,) = await chains(run), await chains(run, "connect ca doctor")

    assert "0 confirmed" in short["Remedy"]
    assert released["Remedy"] == "let them fetch /v1/connect/ca/roots again, or restart them"
