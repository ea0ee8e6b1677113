"""No restart, shared name or late message makes a revocation succeed too early, or keeps it from succeeding."""

import asyncio
import json
import socket

import pytest
import pytest_asyncio

from caserver.pki.effect_report import tag_of_id
from caserver.server.state.stored.commands import IssueHeldLeaves
from caserver.server.state.stored.model import HOUR, LeafBatch
from tests.testkit.api.acl_world import get, put
from tests.testkit.api.fleet_changes import go_below_a_company, restore, save
from tests.testkit.api.holder_reports import (
    add_file_partner,
    named,
    servers,
    stall_after_the_withdrawal,
    timed,
)
from tests.testkit.api.revoking import REPORT, fleet_of, read
from tests.testkit.rigs.receipts import record_leaves


@pytest_asyncio.fixture
async def fleet():
    async with fleet_of() as found:
        yield found


def record(fleet, holder, lifetime=HOUR):
    """Enter a leaf in the ledger, without a receipt."""
    state, at = fleet.state, int(fleet.world.clock.now().timestamp())
    batch = LeafBatch(state.active_root.id, at - 60, at + lifetime, ("web",), (state.index,))
    fleet.world.leader_log.commit(IssueHeldLeaves(at, state.ca_epoch, batch, (holder,)))


async def test_running_agents_need_no_timer_after_a_restart_of_all_servers(fleet):
    thief, web = await fleet.agent("web-1"), await fleet.agent("web-2")
    fleet.restart_servers()

    report, seconds = await timed(fleet, {"host": "web-1"})

    assert (report["RootIDs"], report["Confirmed"], seconds < 5, web.accepts(thief.leaf)) == ([], 1, True, False)


@pytest.mark.slow
@pytest.mark.parametrize(("level", "is_running"), [(3, True), (4, True), (4, False)])
async def test_a_restart_after_the_withdrawal_is_no_confirmation(level, is_running):
    async with fleet_of(dev=False, releases=servers(4, 4, level)) as fleet:
        fleet.world.log.releases = servers(4, 4, 4)
        await fleet.agent("web-1")
        await stall_after_the_withdrawal(fleet, web := await fleet.agent("web-2"))
        web.is_running = is_running
        fleet.restart_servers()

        report = await fleet.revoke({})

        assert (bool(report["RootIDs"]), fleet.state.level) == (True, level)
        assert named(report) == [("host web-2", "CommandFailed" if is_running else "Silent")]


async def test_an_older_agent_that_has_moved_stays_moved_after_a_restart(fleet):
    await fleet.agent("web-1")
    await fleet.host("web-2")
    read(await fleet.ask({"host": "web-1"}))
    await fleet.pass_time(30)
    fleet.restart_servers()

    assert ((await fleet.survey())["HoldersBehind"], (await fleet.revoke({}))["RootIDs"]) == (0, [])


async def test_a_leaf_that_was_recorded_since_the_start_but_never_sent_moves_nobody(fleet):
    older = await fleet.token()
    read(await put(fleet.world, "/v1/connect/ca/rotate"))
    fleet.restart_servers()
    await fleet.token("db")
    record(fleet, f"token {older.id} at 127.0.0.1")

    assert "no record" in read(await get(fleet.world, "/v1/connect/ca/status"))["Rotation"]["Unknown"]


async def test_a_leaf_without_a_receipt_counts_if_it_is_the_latest(fleet):
    read(await put(fleet.world, "/v1/connect/ca/rotate"))
    older = await fleet.token()
    read(await put(fleet.world, "/v1/connect/ca/undo"))
    record(fleet, f"token {older.id} at 127.0.0.1")  # its server has crashed just afterwards
    read(await put(fleet.world, "/v1/connect/ca/undo"))

    assert (await fleet.survey())["HoldersBehind"] == 1


@pytest.mark.slow
async def test_a_sidecar_that_has_ended_stays_gone_after_a_restart(fleet):
    await fleet.agent("web-1")
    token = await fleet.reporting(await fleet.token())
    sidecar = await fleet.sibling(token, "0")
    sidecar.name, sidecar.is_transient, sidecar.is_running = "pod-1", True, False
    read(await sidecar.renew())
    fleet.restart_servers()

    report, seconds = await timed(fleet, {"host": "web-1"})

    assert (report["RootIDs"], seconds >= 40) == ([], True)  # a running one would have reported by then


@pytest.mark.slow
async def test_a_stopped_agent_behind_the_address_of_a_healthy_one_is_named(fleet):
    await fleet.agent("web-1")
    stopped = await fleet.reporting(await fleet.token())
    await fleet.sibling(stopped, "1")
    stopped.is_running = False

    assert [reason for _, reason in named(await fleet.revoke({"host": "web-1"}))] == ["Silent"]


@pytest.mark.slow
async def test_a_python_service_counts_while_it_shows_that_it_runs(fleet):
    await fleet.agent("web-1")
    killed = await fleet.reporting(await fleet.token(), is_transient=True)
    read(await fleet.ask({"host": "web-1"}))
    await killed.follow()
    killed.is_running = False
    await fleet.sibling(killed, "1")
    read(await fleet.ask({"step": "shorten"}))
    await fleet.pass_time(1)
    assert read(await fleet.ask({}))["HoldersBehind"] == 1

    assert (await fleet.revoke({}))["RootIDs"] == []


async def test_a_python_service_that_has_closed_is_not_behind(fleet):
    closed = await fleet.reporting(await fleet.token(), is_transient=True)
    await closed.report(is_last=True)
    read(await put(fleet.world, "/v1/connect/ca/rotate"))

    assert (await fleet.survey())["HoldersBehind"] == 0


@pytest.mark.parametrize("is_kept", [False, True], ids=["new connection", "kept connection"])
async def test_a_report_that_a_hanging_server_reads_late_does_not_replace_a_newer_one(fleet, is_kept):
    web, tags = await fleet.agent("web-1"), [tag_of_id(fleet.state.active_root.id)]
    read(await put(fleet.world, "/v1/connect/ca/rotate"))
    await web.follow()
    entry = {"Service": "web", "ExpiresAt": 2**40, "Roots": tags, "Path": tags, "Confirmed": True}
    body = json.dumps({"Reporter": web.reporter, "Services": [entry]})
    head = f"PUT {REPORT} HTTP/1.1\r\nHost: localhost\r\nX-Consul-Token: {web.token}\r\nContent-Length: {len(body)}"

    with socket.create_connection(fleet.world.server.addresses[0]) as gone:  # closed before the server runs again
        if is_kept:
            gone.sendall(b"GET /v1/status/leader HTTP/1.1\r\nHost: localhost\r\n\r\n")
            gone.setblocking(False)
            assert b" 200 " in await asyncio.get_running_loop().sock_recv(gone, 65536)
        gone.sendall(f"{head}\r\n\r\n{body}".encode())
    await fleet.survey()

    assert (fleet.world.node.requests[REPORT, "PUT", 200], (await fleet.survey())["Holders"]) == (3, [])


@pytest.mark.slow
async def test_a_revocation_that_ends_no_root_keeps_the_open_one(fleet):
    thief, web, _ = [await fleet.agent(f"web-{number}") for number in (1, 2, 3)]
    thief.is_running = False
    await go_below_a_company(fleet)
    await fleet.pass_time(1)
    await stall_after_the_withdrawal(fleet, web)

    assert named(await fleet.revoke({"host": "web-3"})) == [("host web-2", "CommandFailed")]
    web.obstacle = ""
    assert ((await fleet.revoke({}))["RootIDs"], await fleet.codes()) == ([], [])


@pytest.mark.slow
async def test_the_backup_of_an_open_revocation_can_end_again(fleet):
    await fleet.agent("web-1")
    await stall_after_the_withdrawal(fleet, web := await fleet.agent("web-2"))
    backup, web.obstacle = await save(fleet), ""
    await fleet.revoke({})
    await restore(fleet, backup)

    assert ((await fleet.revoke({}))["RootIDs"], await fleet.codes()) == ([], [])


async def test_a_backup_has_the_holders_beside_leaves_without_one(fleet):
    await fleet.agent("web-1")
    record(fleet, "address 192.0.2.1", 72 * HOUR)
    record_leaves(fleet.world, "db")  # they expire in the same hour
    ledger = fleet.state.ledger

    await restore(fleet, await save(fleet))

    assert fleet.state.ledger == ledger


async def test_a_partner_counts_in_a_rotation(fleet):
    await add_file_partner(fleet)

    assert (await fleet.survey())["Unable"] == 1


async def test_made_up_roots_are_not_kept(fleet):
    liar, active = await fleet.agent("liar"), tag_of_id(fleet.state.active_root.id)
    tags = [*(f"{number:016x}" for number in range(63)), active]

    await liar.report(Roots=tags, Path=tags)

    (holding,) = (await fleet.world.node.receipts.census(fleet.state, always=True)).holdings
    assert holding.reports[0].roots == holding.reports[0].path == (*tags[:3], active)
