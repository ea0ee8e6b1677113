"""A host has a copied or a lost key, or a mistyped service."""

import asyncio
import shlex
import shutil
from pathlib import Path

import pytest

from caserver.client import Client, ClientError, ClientSettings
from caserver.client.join_file import read_join
from caserver.client.runtime import Runtime
from caserver.host.workload.access import credentials_of
from caserver.host.workload.join_attempts import explained, way_back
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
    login = credentials_of(settings.access, call, Runtime(clock=machine.clock), way_back=lambda: way_back(settings))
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


async def test_the_log_has_the_commands_for_a_lost_key(place, tmp_path):
    machine = await joined(place, tmp_path / "a", "db-1")
    (machine.state / "host.key").unlink()
    with pytest.raises(ClientError, match="neither a key") as caught:
        await log_in(machine)
    (way,) = of_failure(str(caught.value), lambda _: False).ways
    invite, install, delete = way.steps

    await place.run(invite.command)
    assert "`caserver install -join-file=db.join -service=db`" in install.text
    await machine.join(read_join(Path("db.join")), services=["db"])
    assert not (await place.type(shlex.split(delete.command)[1:])).code

    assert await log_in(machine)
    assert "db-1" not in await place.run("caserver hosts")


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
    assert "start the workload agent" not in said
    assert "to replace the key of db-1" in " ".join((await place.run("caserver holders")).split())

    await place.run("caserver hosts delete db-1")

    assert "Healthy" in await place.run("caserver status")
