"""A whole agent, and what a CA hears of it."""

from __future__ import annotations

import asyncio
import shutil
import socket
import time

import pytest
from msgspec.structs import replace
from structlog.testing import capture_logs

from caserver.client.runtime import Runtime
from caserver.common.telemetry.metrics import WORKLOAD_PROBLEM
from caserver.host.workload.process import Agent, Machine
from caserver.pki.effect_report import PLACE_LENGTH, Obstacle
from tests.testkit.doubles.fake_ca import REPORT, FakeCA, serving
from tests.testkit.doubles.fakes import ManualClock
from tests.testkit.host import reporting_agent
from tests.testkit.host.reporting_agent import Rig, files

rig = reporting_agent.rig


def problems(agent):
    return [each.value for each in agent.readings() if each.metric == WORKLOAD_PROBLEM]


@pytest.mark.slow
async def test_a_revocation_takes_three_runs_and_three_reports(rig, tmp_path):
    async with rig.running(web=files(tmp_path)):
        await rig.reported(confirmed=True, unchecked=True, path=rig.ca.tags())
        rig.ca.rotate()
        await rig.reported(path=rig.ca.tags())
        rig.ca.shorten()
        await rig.reported(path=rig.ca.tags()[:1])
        rig.ca.withdraw()
        await rig.reported(roots=rig.ca.tags())

    assert len(rig.ran) == len(rig.ca.reports) == 1 + 3


async def test_self_reload_is_reported_and_counts_as_no_check(rig, tmp_path):
    said, forgotten = {"directory": str(tmp_path / "web"), "self_reload": True}, {"directory": str(tmp_path / "db")}
    async with rig.running(web=said, db=forgotten):
        web, db = [await rig.reported(name, path=rig.ca.tags()) for name in ("web", "db")]

    assert (db.self_reload, db.confirmed, db.unchecked, db.verified) == (False, False, True, False)
    assert web == replace(db, service="web", expires_at=web.expires_at, self_reload=True)


async def test_a_program_with_only_exec_roots_has_no_forgotten_reload(rig, tmp_path):
    async with rig.running(web={"directory": str(tmp_path / "web"), "exec_roots": ["true"]}):
        assert (await rig.reported("web", path=rig.ca.tags())).self_reload


async def test_a_start_costs_one_report_and_a_restart_keeps_the_name(rig, tmp_path):
    rig.ca.clock = ManualClock()  # so the report waits for all services, however slow the machine is
    rig.ca.clock.set_wall(time.time() - rig.ca.clock.now().timestamp())
    workloads = {"web": files(tmp_path / "web"), "db": {"socket": str(tmp_path / "db")}}
    for count, each in enumerate((workloads, {"web": workloads["web"]}, {"web": files(tmp_path / "other")}), 1):
        async with rig.running(**each):
            await asyncio.to_thread(rig.ca.await_request, REPORT, count)

    first, second, other = rig.ca.reports
    assert [(each.service, each.confirmed, each.path) for each in first.services] == [
        (name, True, rig.ca.tags()) for name in workloads
    ]
    assert (second.reporter, second.services[0]) == (first.reporter, first.services[0])
    assert other.reporter[:PLACE_LENGTH] != first.reporter[:PLACE_LENGTH]
    assert not first.is_last


@pytest.mark.slow
async def test_a_failing_command_shows_in_report_and_metric(rig, tmp_path):
    rig.problem = "exit code 1"
    async with rig.running(web=files(tmp_path)) as agent:
        await rig.reported(obstacle=Obstacle.COMMAND_FAILED, roots=(), path=())
        assert problems(agent) == [True]
        rig.problem = ""
        await rig.reported(obstacle="", path=rig.ca.tags())
        assert problems(agent) == [False]


@pytest.mark.slow
async def test_a_removed_socket_returns_and_is_a_problem_until_then(rig, tmp_path):
    run = tmp_path / "run"
    async with rig.running(web={"socket": str(run / "web")}, db=files(tmp_path / "db")) as agent:
        await rig.reported(confirmed=True)
        shutil.rmtree(run)
        run.touch()
        await rig.reported(obstacle=Obstacle.SOCKET_FAILED)
        assert (agent.is_ready(), problems(agent)) == (False, [True, False])
        run.unlink()
        await rig.reported(obstacle="")
        assert (agent.is_ready(), problems(agent)) == (True, [False, False])
        with socket.socket(socket.AF_UNIX) as client:
            client.connect(str(run / "web"))
    assert not (run / "web").exists()


@pytest.mark.parametrize("problem", ["", "exit code 1"])
async def test_a_single_run_sends_one_last_report(rig, tmp_path, problem):
    rig.problem = problem
    agent, settings = rig.made({"web": files(tmp_path)})

    assert await agent.run_once(settings) == bool(problem)
    ((service,),), (report,) = [each.services for each in rig.ca.reports], rig.ca.reports
    assert (report.is_last, report.configured, service.confirmed) == (True, ("web",), False)
    assert (service.path, service.obstacle) == (((), Obstacle.COMMAND_FAILED) if problem else (rig.ca.tags(), ""))


@pytest.mark.parametrize("ephemeral", [True, False])
async def test_a_single_run_warns_that_it_cannot_be_ephemeral(rig, tmp_path, ephemeral):
    agent, settings = rig.made({"web": files(tmp_path)}, ephemeral=ephemeral)
    with capture_logs() as logs:
        assert await agent.run_once(settings) == 0
    assert any("caserver login" in line.get("remedy", "") for line in logs) == ephemeral


async def test_a_single_run_just_ends_with_an_older_server(tmp_path):
    with serving(ca := FakeCA()) as address:
        agent, settings = Rig(ca, address).made({"web": files(tmp_path)})
        assert await agent.run_once(settings) == 0
    assert not [each for each in ca.asked if REPORT in each[1]]


async def test_after_a_reload_with_another_state_file_the_name_changes_and_the_run_stays(rig, tmp_path):
    settings = first = rig.made({"web": files(tmp_path / "web")})[1]
    machine = Machine(Runtime(rig.ca.clock), execute=rig.execute, configure_logs=lambda _: None)
    agent = Agent(lambda: settings, {}, machine)
    running = asyncio.create_task(agent.run(first))
    for count, state_file in enumerate((tmp_path / "state", tmp_path / "state", None), 1):
        await asyncio.to_thread(rig.ca.await_request, REPORT, count)
        settings = replace(first, state_file=state_file)
        agent.reload()
    await asyncio.to_thread(rig.ca.await_request, REPORT, 4)
    agent.stop()
    await running

    a, b = (each.reporter for each in rig.ca.reports[:2])
    (run,) = {each.run for each in rig.ca.reports}
    assert run
    assert a != b
    assert [each.reporter for each in rig.ca.reports] == [a, b, b, a]


async def test_a_reload_that_only_removes_a_service_reports_the_new_list(rig, tmp_path):
    rig.ca.denied["db"] = "Permission denied"
    both = rig.made({name: files(tmp_path / name) for name in ("web", "db")}, state_file=str(tmp_path / "state"))[1]
    machine = Machine(Runtime(rig.ca.clock), execute=rig.execute, configure_logs=lambda _: None)
    agent = Agent(lambda: replace(both, workloads=both.workloads[:1]), {}, machine)
    running = asyncio.create_task(agent.run(both))
    await rig.reported("db", expires_at=0, obstacle=Obstacle.NO_LEAF, confirmed=False)
    await rig.reported(confirmed=True, obstacle="")
    count = len(rig.ca.reports)
    agent.reload()
    await asyncio.to_thread(rig.ca.await_request, REPORT, count + 1)
    agent.stop()
    await running

    assert [report.configured for report in rig.ca.reports if report.configured] == [("web", "db"), ("web",)]


@pytest.mark.parametrize(
    ("has_systemd", "state", "expected"),
    [(True, "stopping", True), (True, "running", False), (False, "stopping", False)],
)
async def test_only_a_shutdown_under_systemd_gets_a_last_report(
    rig, tmp_path, monkeypatch, has_systemd, state, expected
):
    (tmp_path / "systemctl").write_text(f"#!/bin/sh\necho {state}\n")
    (tmp_path / "systemctl").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    rig.environ = {"INVOCATION_ID": "1"} if has_systemd else {}
    async with rig.running(web=files(tmp_path / "web")):
        await rig.reported(confirmed=True)

    assert (rig.ca.reports[-1].is_last, rig.ca.reports[-1].shuts_down) == (expected, expected)


async def test_a_sidecar_that_ends_during_its_login_still_releases_its_leaves(rig, tmp_path):
    (tmp_path / "jwt").write_text("jwt")
    login = {"auth_method": "pods", "bearer_token_file": str(tmp_path / "jwt")}
    agent, settings = rig.made({"web": files(tmp_path / "web")}, ephemeral=True, login=login)
    loop = asyncio.get_running_loop()

    def log_in_slowly(_body, _token):
        loop.call_soon_threadsafe(agent.stop)
        time.sleep(0.3)  # time to abort the login; an agent that rightly waits gives no sign of it
        return b'{"SecretID": "secret", "CreateTime": "2030-01-01T00:00Z", "ExpirationTime": "2030-01-01T01:00Z"}'

    rig.ca.routes["/v1/acl/login"] = log_in_slowly
    rig.ca.routes["/v1/connect/ca/release"] = lambda *_: b"true"

    await agent.run(settings)

    assert [token for _, path, token in rig.ca.asked if "/release" in path] == ["secret"]


@pytest.mark.parametrize(("service", "has_state_file"), [("web", False), ("web", True), ("db", True)])
async def test_an_agent_reports_again_after_another_process_has_used_its_name(rig, tmp_path, service, has_state_file):
    rig.ca.clock = ManualClock()
    rig.ca.clock.set_wall(time.time() - rig.ca.clock.now().timestamp())
    flags = {"state_file": str(tmp_path / "state")} if has_state_file else {}
    agent, settings = rig.made({"web": files(tmp_path / "web")}, **flags)
    running = asyncio.create_task(agent.run(settings))
    await rig.reported(confirmed=True)
    other, settings = rig.made({service: files(tmp_path / service)}, **flags)
    assert await other.run_once(settings) == 0

    for _ in range(300):
        if len(rig.ca.reports) > 2:
            break
        await rig.ca.clock.advance(1)
        await asyncio.sleep(0.01)  # for the threads
    agent.stop()
    await running

    first, foreign, again = rig.ca.reports
    assert (foreign.reporter, again) == (first.reporter, first)
