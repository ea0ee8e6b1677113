"""The commands about hosts, and what ``doctor`` says of them, with a real leader and the code of real hosts."""

import asyncio
import re
import shutil
import socket
from functools import partial

import pytest
from msgspec.structs import replace

from caserver.client import Client, ClientSettings, Secret
from caserver.client.login import HostLogin
from caserver.common.environment import release
from caserver.common.join_string import JoinString
from caserver.host.workload import joining
from caserver.server.holders.contacts import LINGER
from caserver.server.state.views.contacts import successors
from tests.testkit.api.acl_world import MASTER, get, made_token
from tests.testkit.api.backups import unchunked
from tests.testkit.api.hosts import KEY, OTHER_KEY, YEAR, hosts, join, made, proof
from tests.testkit.cli import at_leader
from tests.testkit.cli.at_leader import address
from tests.testkit.cli.scripted_answers import HOST, Session
from tests.testkit.doubles.scripted import scripted_server
from tests.testkit.host.joining import Machine, invitation

world = at_leader.world
run = at_leader.run

PRUNE = "acl host prune -silent-for=2h"


async def names(world):
    return sorted(each["Name"] for each in await hosts(world))


async def with_two_hosts(world):
    for name, key in (("gone", KEY), ("runs", OTHER_KEY)):
        await join(world, proof(world, key), (await made(world, "web", HostName=name))["JoinToken"])


async def test_a_host_is_listed_changed_and_deleted_by_its_name(world, run, tmp_path):
    text = await run("acl join-token create -service=web -host-name=web-1 -uses=1 -description=x")
    created = dict(re.findall(r"^(\w+): +(\S+)$", text, re.MULTILINE))
    (tmp_path / "token").write_text(created["JoinToken"])
    login = HostLogin(tmp_path / "token", tmp_path / "key", clock=world.clock)
    await asyncio.to_thread(login.send, Client(ClientSettings(address=address(world))).call)

    await run("acl host update -name=WEB-1 -service=web -service=db -new-name=both")
    listed = " ".join((await run("acl host list")).split())
    assert "Name: both Description: x Services: web, db" in listed
    assert f"Address: 127.0.0.1 Label: {socket.gethostname()} Release: {release()}" in listed
    for flags in ("-name=web-1", "-name=", "-name=bot", f"-name=both -id={created['ID']}"):
        await run(f"acl host delete {flags}", 1)
    assert await names(world) == ["both"]
    assert f"caserver revoke -host={created['ID']}" in await run("acl host delete -name=both")
    assert await names(world) == []


@pytest.mark.parametrize("update", ["hosts update runs", "acl host update -name=runs"])
async def test_an_update_names_what_it_removes_and_the_line_that_keeps_it(update, world, run):
    await with_two_hosts(world)
    assert "removed" not in await run("hosts update runs -service=web -service=db -dns=web=www.example.org")

    said = await run(f"{update} -service=db -service=metrics")

    assert "this has removed web from the host" in said
    assert "has lost web=www.example.org" in said
    await run(re.search(r"caserver (hosts update .*)", said)[1])
    (host,) = (host for host in await hosts(world) if host["Name"] == "runs")
    assert (host["Services"], host["DNSNames"]) == (["web", "db", "metrics"], ["web=www.example.org"])


async def test_a_copied_state_directory_is_reported(world, run, tmp_path):
    machine = Machine(world, tmp_path)
    await machine.join(await invitation(world))
    shutil.copytree(machine.state, tmp_path / "copy")

    for directory, is_shared in ((machine.state, False), (tmp_path / "copy", True)):
        await world.clock.advance(2)
        login = HostLogin(None, directory / "host.key", clock=world.clock)
        await asyncio.to_thread(login.send, Client(ClientSettings(address=address(world))).call)
        assert ("Same Key On:  127.0.0.1" in await run("acl host list")) is is_shared
        assert ("was copied, as by a clone or a restore" in await run("connect ca doctor", None)) is is_shared


async def test_a_host_of_a_group_knows_its_own_id_and_the_servers_know_when_it_joins_again(world, tmp_path):
    machine, group = Machine(world, tmp_path), await made(world, "web", Uses=5)
    given = replace(await invitation(world), host=group["ID"][:8], secret=Secret(group["JoinToken"]))
    await machine.join(given)
    first = joining.host_id(machine.state)
    assert [each["ID"] for each in await hosts(world) if each["Joined"]] == [first]

    await machine.join(await invitation(world))

    assert joining.former_host(machine.state).endswith(f"-id={first}")
    assert successors(world.log.state.acl)[first].startswith(joining.host_id(machine.state))


@pytest.mark.slow
async def test_silent_hosts_are_counted_and_deleted_together(world, run):
    await with_two_hosts(world)
    await made(world, "web", HostName="new", TTL="24h")
    await world.clock.advance(LINGER)
    assert {host.get("Presence") for host in await hosts(world)} == {"unknown", None}
    for _ in range(5):
        await world.clock.advance(1800)
        await join(world, proof(world, OTHER_KEY))
    await world.clock.advance(LINGER)

    assert "WARN  hosts        2 of 2 are offline: gone, runs" in await run("connect ca doctor", None)
    for wrong in ("", "-silent-for=4w", "-silent-for=1h", "-silent-for=-5h"):
        await run(f"acl host prune {wrong}", 1)
    assert "No host was silent" in await run("acl host prune -silent-for=3h")
    assert "Would delete 1 of 2" in await run(f"{PRUNE} -dry-run")
    assert await names(world) == ["gone", "new", "runs"]
    await run(PRUNE)
    assert await names(world) == ["new", "runs"]


async def test_hosts_are_not_deleted_for_the_silence_of_an_outage_or_a_wrong_clock(world, run):
    await with_two_hosts(world)
    world.clock.set_wall(YEAR)

    assert "Nothing was deleted" in await run(PRUNE, 1)
    assert (await join(world, proof(world, OTHER_KEY))).status == 200  # the others may follow soon
    assert "Nothing was deleted" in await run(PRUNE, 1)
    await run(f"{PRUNE} -force")
    assert await names(world) == ["runs"]


@pytest.mark.parametrize(("server", "warns"), [("127.0.0.30", True), ("CA.example", False), ("[::1]", False)])
def test_a_server_that_the_certificate_lacks_causes_a_warning(server, warns, capsys):
    string = JoinString(("ca1:8501",), ("ab",), ("web",), "1111", 1, Secret("s")).reveal()
    with scripted_server() as scripted:
        session = Session(scripted, capsys)
        create = partial(session.run, "join-token", "create", "-service=web", f"-server={server}:8501")

        assert create(answers=(HOST | {"Join": string, "ServerNames": ["ca.example", "::1"]},)) == 0
    assert ("tls.names" in session.err) is warns


async def test_doctor_counts_the_hosts_that_have_not_come_back_after_a_restore(world, run):
    await with_two_hosts(world)
    backup = unchunked((await get(world, "/v1/snapshot")).body)
    assert "OK    hosts        2 joined" in await run("connect ca doctor", None)
    await world.clock.advance(LINGER)

    assert (await world.fetch("PUT", "/v1/snapshot", {"X-Consul-Token": MASTER}, backup)).status == 200
    assert (await join(world, proof(world, later=1))).status == 200

    assert "1 of 2 have not logged in since the restore" in await run("connect ca doctor", None)


async def test_no_description_lets_a_token_pass_for_that_of_a_host(world, run):
    await with_two_hosts(world)
    await made_token(world, Description="token of a host\nAuth Method:      (host)")

    assert len(re.findall(r"(?m)^Auth Method: +\(host\)$", await run("acl token list"))) == 2
