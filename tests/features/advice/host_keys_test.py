"""A host has a copied or a lost key, or a mistyped service."""

import asyncio
import re
import shutil
from functools import partial
from pathlib import Path

import pytest
from msgspec.structs import replace

from caserver.client import Client, ClientError, ClientSettings
from caserver.client.join_file import read_join
from caserver.client.runtime import Runtime
from caserver.host.workload import join_attempts
from caserver.host.workload.access import credentials_of
from caserver.host.workload.join_attempts import explained, rejoin_remedy
from caserver.host.workload.joining import former_host
from caserver.server.holders.findings import FullFinding
from caserver.server.holders.presence import Presence
from caserver.server.holders.reasons import Reason
from caserver.server.holders.remedies import words_of
from tests.testkit.api.hosts import hosts
from tests.testkit.host.joining import Machine
from tests.testkit.operator.obeying import DOCTOR, STATUS, Hand, Operator
from tests.testkit.operator.reading import of_failure


async def joined(place, directory, name, flags=""):
    await place.run(f"caserver invite {name} -service=db {flags} -out=first.join")
    machine = Machine(place.world, directory)
    await machine.join(read_join(Path("first.join")), services=["db"])
    return machine


async def log_in(machine):
    await machine.clock.advance(2)
    settings = machine.settings(["db"])
    call = Client(ClientSettings(address=machine.servers[0])).call
    login = credentials_of(
        settings.access, call, Runtime(clock=machine.clock), rejoin_remedy=lambda: rejoin_remedy(settings)
    )
    return await asyncio.to_thread(login.token)


@pytest.mark.parametrize("names", ["", "-dns=db.example.org -ip=10.0.0.7"])
async def test_a_copied_key_ends_also_if_the_copy_has_joined_again(place, tmp_path, names):
    original, copy = await joined(place, tmp_path / "a", "db-1", names), Machine(place.world, tmp_path / "b")
    shutil.copytree(original.state, copy.state)
    for each in (original, copy, original):
        await log_in(each)
    await joined(place, copy.directory, "db-2")
    join = Hand("on the original machine", lambda: original.join(read_join(Path("db-1.join")), services=["db"]))
    operator = Operator(place, join)

    await operator.repair(DOCTOR if names else STATUS)  # `status` refers to `doctor` for a long remedy

    assert operator.typed[1:] == ["caserver hosts delete db-1"]
    assert await log_in(original)
    assert await log_in(copy)
    (new,) = (each for each in await hosts(place.world) if each["Name"] == "db-1-new")
    assert new.get("DNSNames", []) == ["db=db.example.org"] * bool(names)


async def way_without_a_key(machine, fact, *, is_emptied=False):
    key = machine.state / "host.key"
    key.write_text("") if is_emptied else key.unlink()
    with pytest.raises(ClientError, match="neither a key") as caught:
        await log_in(machine)
    (way,) = (each for each in of_failure(str(caught.value), lambda _: False).ways if fact in each.condition)
    return way


@pytest.mark.parametrize("is_emptied", [False, True])
@pytest.mark.parametrize("names", ["", "-dns=db.example.org"])
async def test_a_host_that_has_lost_its_key_is_deleted_only_after_its_new_join(place, tmp_path, names, is_emptied):
    machine = await joined(place, tmp_path / "a", "db-1", names)
    way = await way_without_a_key(machine, "is not a clone", is_emptied=is_emptied)
    look, invite, install, delete, rename = way.steps

    assert ("db.example.org" in await place.run(look.command)) == bool(names)
    assert "a temporary -host-name" in invite.text
    assert "any former -dns and -ip together with -shared" in invite.text
    await place.run(f"{invite.command} -host-name=db-2 {names and f'{names} -shared'}")
    assert "`caserver install -join-file=db.join -service=db`" in install.text
    await machine.join(read_join(Path("db.join")), services=["db"])
    assert former_host(machine.state).endswith(delete.command)  # the operator types whichever is on the screen
    await place.run(delete.command)
    assert "-new-name of `caserver hosts update`" in rename.text
    renamed = await place.run("caserver hosts update db-2 -new-name=db-1")
    await place.run(re.search(r"is barred.*run: (.*)", renamed)[1])

    assert "Nothing has changed" in await place.run(f"caserver invite db-1 -service=db -ensure {names}")
    assert await log_in(machine)
    (after,) = (each for each in await hosts(place.world) if "db" in each["Services"])
    assert after.get("DNSNames", []) == ["db=db.example.org"] * bool(names)


async def test_a_new_name_gets_a_warning_only_while_it_is_barred(place, tmp_path):
    await joined(place, tmp_path / "a", "db-1")

    assert "Warning" not in await place.run("caserver hosts update db-1 -new-name=db-2")
    assert "run: caserver readmit DB-1\n" in await place.run("caserver hosts update db-2 -new-name=DB-1")
    await place.run("caserver readmit db-2")
    assert "Warning" not in await place.run("caserver hosts update db-1 -new-name=db-2")


async def test_a_machine_without_a_key_whose_host_is_deleted_joins_with_its_former_names(place, tmp_path):
    machine = await joined(place, tmp_path / "a", "db-1", "-dns=db.example.org")
    await place.run("caserver hosts delete db-1 -rejoin")
    invite, _ = (await way_without_a_key(machine, "already deleted")).steps

    assert "add the former -host-name, -dns and -ip" in invite.text
    await place.run(f"{invite.command} -host-name=db-1 -dns=db.example.org")
    await machine.join(read_join(Path("db.join")), services=["db"])

    assert await log_in(machine)
    (after,) = (each for each in await hosts(place.world) if "db" in each["Services"])
    assert (after["Name"], after["DNSNames"]) == ("db-1", ["db=db.example.org"])


async def test_a_clone_without_a_key_leaves_the_original_alone(place, tmp_path):
    original, clone = await joined(place, tmp_path / "a", "db-1"), Machine(place.world, tmp_path / "b")
    shutil.copytree(original.state, clone.state)
    invite, _ = (await way_without_a_key(clone, "is a clone")).steps

    await place.run(invite.command)
    await clone.join(read_join(Path("db.join")), services=["db"])

    assert await log_in(clone)
    assert await log_in(original)


@pytest.mark.parametrize("flags", ["-out=again.join", "-ensure"])
async def test_invite_advises_a_deletion_only_where_no_program_still_runs(place, tmp_path, flags):
    await joined(place, tmp_path / "a", "db-1")

    said = " ".join((await place.type(f"invite db-1 -service=db {flags}".split())).text.split())

    condition = said[: said.index("hosts delete")]
    assert "was installed anew" in condition
    assert "has lost its key" not in condition  # no revocation waits for the programs of a deleted host


async def test_a_host_with_a_key_is_not_told_to_delete_itself(place, tmp_path):
    machine = await joined(place, tmp_path / "a", "db-1")
    await place.run("caserver hosts delete db-1")

    with pytest.raises(ClientError, match=r"-host-name, -dns and -ip.*caserver invite") as caught:
        await log_in(machine)

    assert "hosts delete" not in str(caught.value)


@pytest.mark.parametrize("join_file", ["none", "used", "expired", "deleted"])
async def test_a_mistyped_state_directory_is_corrected_before_another_join(place, tmp_path, join_file):
    machine = await joined(place, tmp_path / "a", "db-1")
    file = machine.directory / "join"
    flags = {} if join_file == "none" else {"join_file": str(file)}
    if join_file == "expired":
        file.write_text(replace(read_join(file), expires_at=1).reveal())
    if join_file == "deleted":
        file.unlink()

    def start(state_dir):
        settings = machine.settings(["db"], state_dir=str(state_dir), **flags)
        return asyncio.to_thread(join_attempts.joined, settings, Runtime(clock=machine.clock))

    with pytest.raises(ClientError) as caught:
        await start(tmp_path / "typo/state")

    assert caught.value.remedy.startswith("if this machine has joined before, correct -state-dir")
    assert not (tmp_path / "typo").exists()
    assert await start(machine.state)


async def test_a_mistyped_service_is_corrected_before_the_join(place, tmp_path):
    await place.run("caserver invite -service=api -out=join")
    given = read_join(Path("join"))
    with pytest.raises(ClientError) as caught:
        await Machine(place.world, tmp_path / "a").join(given, services=["apii"])

    assert "it allows only api; if the name is mistyped, correct it" in explained(caught.value)


async def test_a_mistyped_service_of_a_joined_host_is_corrected(place):
    db = await place.fleet.checked("db-1", "db")
    await place.run("caserver hosts update db-1 -service=dbs")
    await place.wait(10)
    corrected = Hand("correct the name", lambda: correct(db))

    def correct(agent):
        agent.service, agent.configured, agent.root_id = "dbs", ("dbs",), ""

    assert "lacks the grant (it has dbs)" in await place.run("caserver hosts read db-1")
    operator = Operator(place, corrected, facts=["mistyped"])

    await operator.repair(DOCTOR)

    assert not operator.typed


async def test_a_holder_that_is_away_with_a_copied_key_has_the_remedy_of_that_key(place, tmp_path):
    original, copy = await joined(place, tmp_path / "a", "db-1"), Machine(place.world, tmp_path / "b")
    shutil.copytree(original.state, copy.state)
    await log_in(original)
    await place.fleet.stop(
        await place.fleet.reporting(await place.fleet.holder("db", (await log_in(copy)).reveal(), ""))
    )
    assert "revoke would not finish" in (said := await place.run("caserver doctor"))
    assert "check that the agent of" not in said
    assert "to replace the key of db-1" in " ".join((await place.run("caserver holders")).split())

    await place.run("caserver hosts delete db-1")

    assert "Healthy" in await place.run("caserver status")


async def test_a_connected_holder_with_a_copied_key_has_the_remedy_of_its_own_problem(place, tmp_path):
    original, copy = await joined(place, tmp_path / "a", "db-1"), Machine(place.world, tmp_path / "b")
    shutil.copytree(original.state, copy.state)
    for each in (original, copy):
        await log_in(each)
    (host,) = (each for each in place.world.log.state.acl.hosts.values() if each.name == "db-1")
    silent = partial(FullFinding, holder="host db-1", service="db", host_id=host.id, reason=Reason.SILENT)

    assert "replace the key of db-1" in str(words_of(silent(presence=Presence.AWAY), host)[1])
    assert "read the log of its agent" in str(words_of(silent(presence=Presence.CONNECTED), host)[1])
