"""``-once`` renews what it can, and its exit code says whether that was all."""

import asyncio

import pytest

from caserver.cli import main
from caserver.cli.frame.verbs import VERBS
from caserver.cli.programs.workload import _read
from caserver.client.runtime import Runtime
from caserver.host.workload.process import Agent, Machine
from tests.testkit.builders.mesh import DATACENTER, TRUST_DOMAIN
from tests.testkit.host import reporting_agent
from tests.testkit.host.reporting_agent import files

rig = reporting_agent.rig


@pytest.mark.parametrize(("trust_domain", "code"), [(TRUST_DOMAIN, 0), ("other.test", 1)])
async def test_a_run_does_not_wait_for_the_id_of_another_cluster(rig, tmp_path, trust_domain, code):
    given = f"spiffe://{trust_domain}/ns/default/dc/{DATACENTER}/svc/db"
    agent, settings = rig.made({"web": files(tmp_path / "web"), given: files(tmp_path / "db")})

    assert await asyncio.wait_for(agent.run_once(settings), 30) == code
    assert [(tmp_path / name / "cert.pem").exists() for name in ("web", "db")] == [True, not code]


async def test_an_agent_goes_on_renewing_with_lines_that_look_like_two_commands(rig, tmp_path, capsys):
    (file := tmp_path / "a.hcl").write_text(
        f'servers = "{rig.address}"\nworkload "web" {{\n directory = "{tmp_path}"\n exec = "env\\ntrue"\n}}'
    )
    settings = _read(VERBS["workload"].parse([f"-config-file={file}"]), {})
    machine = Machine(Runtime(rig.ca.clock), execute=rig.execute, configure_logs=lambda _: None)

    assert await Agent(lambda: settings, {}, machine).run_once(settings) == 1
    assert (rig.ran, (tmp_path / "cert.pem").exists()) == ([("env", "true")], True)
    assert f'{file}:4: workload.web.exec: the line with "true" needs a shell' in settings.warnings[0]
    assert main(["validate", str(file)], {}) == 1
    assert "needs a shell" in capsys.readouterr().err
