"""The workload agent of a machine, with a real leader: where its JWT comes from, and when it joins again."""

import asyncio
import json
import shutil
import signal
import sys
from dataclasses import replace
from datetime import timedelta

import pytest
import pytest_asyncio
from structlog.testing import capture_logs

from caserver.client import ClientError, ClientSettings
from caserver.client.runtime import Runtime
from caserver.client.servers import is_outage
from caserver.client.state_file import write_state
from caserver.common.files import DRAFT
from caserver.common.join_string import MachineString, parse_invitation
from caserver.common.workers import DetachedWorkers
from caserver.errors import InvalidConfig
from caserver.host.workload import joining
from caserver.host.workload.access import leaf_hashes
from caserver.host.workload.join_attempts import first_join
from caserver.host.workload.machines.departure import is_shutting_down
from caserver.host.workload.machines.jwts import jwt_of as read_jwt
from caserver.host.workload.settings import read_settings
from tests.testkit.api.hosts import hosts
from tests.testkit.api.logging_in import post
from tests.testkit.api.machines import delete, jwt_of, readmit
from tests.testkit.api.revoking import read
from tests.testkit.builders import jwts
from tests.testkit.doubles.fakes import ManualClock
from tests.testkit.host.identity_files import KNOWN
from tests.testkit.host.joining import STRING, Instance, Machine, answering, invitation
from tests.testkit.judges.leaks import files_in, leaks

JWT = jwts.sign(jwts.claims_at(0))


@pytest_asyncio.fixture
async def machine(world, tmp_path):
    found = Instance(world, tmp_path / "one")
    assert await found.join(STRING)
    return found


async def test_a_machine_joins_once_and_then_needs_no_platform(world, machine):
    (host,), jwt = await hosts(world), machine.jwt.read_text()
    machine.jwt.unlink()

    assert await machine.join(STRING) is None
    assert await machine.log_in(machine.start()) == "cloud-vm-1"
    assert (joining.host_id(machine.state), joining.former_host(machine.state)) == (host["ID"], "")
    assert not leaks(files_in(machine.state), jwt)


async def test_a_running_agent_asks_for_a_jwt_only_at_its_start(machine, caplog):
    login = machine.start()
    await machine.log_in(login)
    machine.jwt.unlink()

    await machine.log_in(login)

    assert "jwt_file" not in caplog.text


async def test_a_new_machine_string_changes_the_servers_and_keeps_the_host(world, machine):
    before = await hosts(world)
    for string in (MachineString(("ca9:8501",), (), "cloud", fixed=True), STRING):
        await world.clock.advance(2)

        assert await machine.join(string)

        assert (machine.access.servers, machine.access.follows) == ((f"https://{string.servers[0]}",), not string.fixed)
        assert ([each["ID"] for each in await hosts(world)], joining.former_host(machine.state)) == (
            [before[0]["ID"]],
            "",
        )


async def test_a_copy_of_the_disk_becomes_a_host_of_its_own_with_new_leaves(world, machine, tmp_path):
    write_state(machine.state / "state", KNOWN)
    copy = copy_of(machine, tmp_path)

    assert [await copy.log_in(copy.start()), await machine.log_in(machine.start())] == ["cloud-vm-2", "cloud-vm-1"]
    assert {joining.host_id(each.state) for each in (machine, copy)} == {each["ID"] for each in await hosts(world)}
    assert (copy.access.inherited, machine.access.inherited) == (leaf_hashes(KNOWN), ())
    assert [len(each["Machines"]) for each in await hosts(world)] == [1, 1]


def copy_of(machine, directory):
    copy = Instance(machine.world, directory / "copy", "vm-2")
    shutil.copytree(machine.state, copy.state)
    return copy


async def test_the_key_in_an_image_becomes_no_host_after_the_original_has_ended(world, machine, tmp_path):
    token = await asyncio.to_thread(machine.start().token)
    read(await post(world, "/v1/acl/leave", token=token.reveal()))
    world.clock.set_wall(4 * 86400)
    await world.clock.advance(2 * 3600)  # until the leader believes its clock, and has cleaned up
    assert await hosts(world) == []
    copy = copy_of(machine, tmp_path)

    assert await copy.log_in(copy.start()) == "cloud-vm-2"

    assert (copy.state / "host.key").read_text() != (machine.state / "host.key").read_text()
    assert [each["ID"] for each in await hosts(world)] == [joining.host_id(copy.state)]


async def test_a_copy_that_is_refused_at_first_says_so_and_joins_later(world, machine, tmp_path, caplog):
    copy = copy_of(machine, tmp_path)
    copy.jwt.write_text(jwt_of(world, "vm-2", service=None))  # no binding rule matches
    login = copy.start()
    assert (await copy.log_in(login), "may be a copy" in caplog.text) == ("cloud-vm-1", True)

    copy.refresh()

    assert await copy.log_in(login) == "cloud-vm-2"


async def test_a_copy_that_could_not_store_its_new_key_does_not_go_back_to_the_copied_one(machine, tmp_path):
    copy = copy_of(machine, tmp_path)
    (obstacle := copy.state / f"host.key{DRAFT}").mkdir()
    login = copy.start()
    with pytest.raises(ClientError, match="cannot store the key"):
        await copy.log_in(login)

    obstacle.rmdir()

    assert await copy.log_in(login) == "cloud-vm-2"


async def test_a_host_with_a_join_string_moves_to_its_machine_and_keeps_working_if_that_fails(world, tmp_path):
    machine = Instance(world, tmp_path)
    await machine.join(await invitation(world))
    former = joining.host_id(machine.state)
    await world.clock.advance(2)
    machine.jwt.write_text(jwt_of(world, service=None))
    await machine.join(STRING)
    assert (joining.host_id(machine.state).startswith(former), joining.former_host(machine.state)) == (True, "")

    machine.refresh()

    assert await machine.log_in(machine.start()) == "cloud-vm-1"
    assert former in joining.former_host(machine.state)


async def test_the_hint_after_a_move_to_a_join_string_keeps_a_copied_jwt_out(world, machine, tmp_path):
    former, copy = joining.host_id(machine.state), Instance(world, tmp_path / "copy")
    copy.jwt.write_text(machine.jwt.read_text())
    await world.clock.advance(2)
    await machine.join(await invitation(world))

    read(await delete(world, f"host/{former}" + "?rejoin" * ("-rejoin" in joining.former_host(machine.state))))

    with pytest.raises(ClientError, match="has barred cloud-vm-1"):
        await copy.join(STRING)


async def test_a_machine_without_its_key_is_told_the_remedy_and_returns_by_itself(world, machine):
    (machine.state / "host.key").unlink()
    login = machine.start()
    with pytest.raises(ClientError, match="caserver hosts delete -rejoin cloud-vm-1"):
        await machine.log_in(login)

    read(await delete(world, f"host/{joining.host_id(machine.state)}?rejoin"))

    assert await machine.log_in(login) == "cloud-vm-1"
    assert sorted(each.name for each in machine.state.iterdir()) == ["host.key", "joined.json"]


async def test_a_running_agent_of_a_barred_machine_returns_after_the_readmission_with_a_new_key(world, machine):
    login, key = machine.start(), (machine.state / "host.key").read_text()
    await machine.log_in(login)
    caller = login.caller
    read(await delete(world, f"host/{joining.host_id(machine.state)}"))
    with pytest.raises(ClientError, match="an operator has barred cloud-vm-1"):
        await machine.log_in(login)

    await readmit(world)
    machine.refresh()

    assert await machine.log_in(login) == "cloud-vm-1"
    assert ((machine.state / "host.key").read_text() != key, login.caller != caller) == (True, True)


async def test_a_machine_whose_clock_is_behind_joins(world, tmp_path):
    machine = Instance(world, tmp_path)
    machine.clock = ManualClock(world.clock.now() - timedelta(seconds=50))

    assert await machine.join(STRING)


async def test_a_machine_that_cannot_store_its_key_takes_no_place(world, tmp_path):
    machine = Instance(world, tmp_path)
    machine.state.mkdir()
    machine.state = machine.state / "file" / "state"
    machine.state.parent.symlink_to("missing")

    with pytest.raises(ClientError, match="cannot store the key"):
        await machine.join(STRING)

    assert await hosts(world) == []


async def test_an_outage_of_the_servers_does_not_ask_the_platform_again_and_again(world, machine):
    (machine.state / "host.key").unlink()
    async with answering(503, {}) as (address, paths):
        login = machine.start(address)
        for _ in range(3):
            await world.clock.advance(5)
            with pytest.raises(ClientError) as failure:
                await asyncio.to_thread(login.token)
            machine.jwt.unlink(missing_ok=True)

    assert (is_outage(failure.value), set(paths)) == (True, {"/v1/acl/join"})  # not the error of the missing file


async def test_a_new_machine_waits_for_its_platform(world, tmp_path):
    machine = Instance(world, tmp_path)
    machine.jwt.unlink()
    (file := tmp_path / "join").write_text(STRING.reveal())

    class Clock(ManualClock):
        async def sleep(self, _seconds):
            machine.refresh()

    await first_join(machine.settings(join_file=str(file)), Runtime(clock=Clock(world.clock.now())), DetachedWorkers())

    assert [each["Name"] for each in await hosts(world)] == ["cloud-vm-1"]


async def test_a_machine_string_needs_a_source_of_jwts(world, tmp_path):
    with pytest.raises(ClientError, match="has a machine string, which needs a JWT"):
        await Machine(world, tmp_path).join(STRING)


# The JWT


@pytest.mark.parametrize(
    "form",
    [
        "{}",
        "{}\r\n",
        "\ufeff{}",
        '"{}"',
        "Bearer {}",
        '{{"WebIdentityToken": "{}", "Expiration": "2027"}}',
        '{{"access_token":"{}"}}',
    ],
)
def test_a_jwt_is_found_as_platforms_print_it(tmp_path, form):
    (file := tmp_path / "jwt").write_text(form.format(JWT))

    assert [read_jwt(file), read_jwt(("cat", str(file)))] == [JWT, JWT]


@pytest.mark.parametrize(
    ("script", "text"),
    [
        ("true", "nothing"),
        ("echo '<html>Not found</html>'", "has no JWT"),
        (f"echo {JWT} {JWT}x", "several JWTs"),
        (f"echo {JWT}{'a' * 17000}", "the limit is 16384"),
        (f"echo {JWT}; echo no credentials, {JWT} >&2; exit 3", "exit code 3.*no credentials"),
        ("yes", "more than 64 KiB"),
    ],
    ids=["silent", "no JWT", "two", "long", "failed", "endless"],
)
def test_a_command_without_one_jwt_gets_a_clear_error_that_shows_no_jwt(script, text):
    with pytest.raises(ClientError, match=text) as failure:
        read_jwt(("sh", "-c", script))

    assert JWT.rpartition(".")[2] not in str(failure.value)


# The string and the settings


@pytest.mark.parametrize("string", [STRING, MachineString(("[::1]:1", "b:2"), ("0a", "1b"), "A_b-1", fixed=True)])
def test_a_machine_string_is_found_in_the_output_of_its_command(string):
    assert [
        parse_invitation(each.format(string.reveal())) for each in ("{}\r\n", json.dumps({"Join": "{}"})[1:-1])
    ] == [string] * 2
    with pytest.raises(ValueError, match="cut or changed"):
        parse_invitation(string.reveal().replace("/", "/x", 1))
    with pytest.raises(ValueError, match="a join string and a machine string"):
        parse_invitation(f"{string.reveal()} caserver-join-1/x")


def settings_of(**flags):
    return read_settings([], client=ClientSettings(), flags=flags, workloads={"web": {"directory": "/run/web"}})


def test_an_ephemeral_machine_keeps_its_name_and_is_no_sidecar():
    found = settings_of(state_dir="/state", jwt_command="cat '/a b'", ephemeral=True)

    assert found.access.credentials == replace(
        settings_of(state_dir="/state").access.credentials, jwts=("cat", "/a b"), departs=True
    )
    assert (found.holder, found.ephemeral) == ("", False)


@pytest.mark.parametrize(
    ("flags", "text"),
    [
        ({"jwt_file": "/jwt"}, "jwt_file.*needs state_dir"),
        ({"state_dir": "/s", "jwt_file": "/jwt", "jwt_command": "true"}, "cannot be used together"),
        ({"state_dir": "/s", "jwt_command": "true | cat"}, "needs a shell"),
        ({"state_dir": "/s", "jwt_command": "no-such-program"}, "there is no program"),
        ({"state_dir": "/s", "jwt_file": JWT}, "jwt_file"),
        ({"state_dir": "/s", "ephemeral": True}, "a host that joins"),
    ],
)
def test_wrong_settings_are_refused(flags, text):
    with pytest.raises(InvalidConfig, match=text) as failure:
        settings_of(**flags)

    assert JWT not in str(failure.value)


@pytest.mark.parametrize(
    ("script", "expected", "errors"),
    [
        ("echo stopping", True, []),
        ("echo running", False, []),
        ("exit 1", False, ["failed with exit code 1"]),
        ("echo No bus >&2; exit 1", False, ["failed with exit code 1: No bus"]),
    ],
)
def test_under_systemd_a_machine_leaves_only_at_its_shutdown(tmp_path, monkeypatch, script, expected, errors):
    (tmp_path / "systemctl").write_text(f"#!/bin/sh\n{script}\n")
    (tmp_path / "systemctl").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))

    with capture_logs() as logs:
        assert [is_shutting_down({"INVOCATION_ID": "1"}), is_shutting_down({})] == [expected, True]

    assert [line["error"] for line in logs] == errors


def test_the_signal_that_stops_the_whole_unit_does_not_hide_a_shutdown(tmp_path, monkeypatch):
    script = "import os, signal; os.kill(os.getpid(), signal.SIGTERM); print('stopping')"
    (tmp_path / "systemctl").write_text(f"#!{sys.executable} -S\n{script}\n")
    (tmp_path / "systemctl").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))

    assert is_shutting_down({"INVOCATION_ID": "1"})
    assert signal.SIGTERM not in signal.pthread_sigmask(signal.SIG_BLOCK, ())
