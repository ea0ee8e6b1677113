"""Faults of daily work, from the drills and from the trial of health."""

import json
from functools import partial

import pytest

from caserver.cli.files.secret_files import SecretFile
from caserver.common.environment import InlineWorkers
from caserver.pki.effect_report import Obstacle
from caserver.server.config.agent_config import AgentConfig
from caserver.server.config.snapshot_settings import SnapshotSettings
from caserver.server.daemon.sealed_secret import SealedSecret
from caserver.server.daemon.supervision import Supervisor
from tests.features.advice.hands import hands_at
from tests.testkit.api.acl_world import UNKNOWN, get
from tests.testkit.builders import jwts
from tests.testkit.doubles.key_service import DOWN, KeyService
from tests.testkit.doubles.scripted import scripted_server
from tests.testkit.operator.obeying import DOCTOR, STATUS, Hand, Operator, wrong
from tests.testkit.operator.simulated import recent_clock, simulated
from tests.testkit.processes.cluster import keygen


async def test_a_healthy_cluster_needs_nothing(place):
    operator = Operator(place)

    await operator.repair()

    assert operator.typed == []


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("look", [STATUS, DOCTOR])
@pytest.mark.parametrize("obstacle", [Obstacle.WRITE_FAILED, Obstacle.COMMAND_FAILED])
async def test_a_host_that_fails_during_a_rotation(place, obstacle, look):
    web, _ = place.callers
    web.obstacle = obstacle
    await place.run("caserver rotate")
    await place.wait(10)

    await Operator(place, *hands_at(web)).repair(look)

    assert place.fleet.state.active_root.pem in web.roots


@pytest.mark.slow
async def test_the_wait_for_a_rotation_names_the_repair(place):
    web, _ = place.callers
    web.obstacle = Obstacle.SECRET_REJECTED
    await place.run("caserver rotate")

    await Operator(place, *hands_at(web)).achieve("caserver holders -wait")


async def test_servers_that_have_started_empty_do_not_know_the_token(place):
    place.token = UNKNOWN
    operator = Operator(place, facts=["token is right"], runbooks={"restore": None})

    await operator.repair()

    assert operator.runbook == "restore"


async def test_a_thief_has_turned_the_acls_off(place):
    await place.run("caserver acl disable")

    await Operator(place, wrong("correct the acl block"), facts=["the file is right"]).repair()

    assert (await get(place.world, "/v1/agent/connect/ca/leaf/web", token="")).status == 403


@pytest.mark.slow
@pytest.mark.parametrize("age", [300, 330])  # the pauses between the attempts have grown
async def test_a_backup_directory_that_cannot_be_written(place, tmp_path, age):
    directory = tmp_path / "backups"
    place.world.hop.servers["n2"].backup_schedule.configure(SnapshotSettings(directory))
    directory.touch()
    await place.start("backups", "n2")
    await place.wait(age)

    def repair_directory(advice):
        assert str(directory) in advice
        directory.unlink()

    await Operator(place, Hand("move away the file", repair_directory), wrong("make room")).repair()

    assert list(directory.glob("*.snap"))


@pytest.mark.slow
async def test_a_key_set_that_cannot_be_fetched(place, tmp_path):
    await place.start("keys of auth methods")
    with scripted_server() as issuer:
        issuer.answers("down", 503)
        config = jwts.config(JWTValidationPubKeys=None, JWKSURL=f"http://{issuer.address}/keys")
        (tmp_path / "method.json").write_text(json.dumps(config))
        await place.run("caserver auth-methods create ci -config=@method.json")
        await place.type(["doctor", "-wait=0s"])
        keys = json.dumps({"keys": [jwts.jwk("ec-256", "a")]})

        operator = Operator(place, Hand(r"let the (servers|leader) reach", lambda: issuer.answers(keys)))
        await operator.repair()

        assert issuer.body == keys


@pytest.mark.slow
async def test_a_sealed_secret_that_no_longer_opens(tmp_path):
    service, clock, settings = KeyService(tmp_path / "service"), recent_clock(), tmp_path / "agent.hcl"
    file = SecretFile(tmp_path / "secret", service.sealing())
    file.write([keygen()])
    settings.write_text(
        f'node_name = "n2"\ndata_dir = "{tmp_path}/data"\ncluster_secret_file = "{file.path}"\n{service.block()}'
    )
    read = partial(AgentConfig.load, [str(settings)], flags={}, environ={}, hostname="n2")
    sealed = SealedSecret(read(), read=read, clock=clock, threads=InlineWorkers())
    config = await sealed.at_start()
    parts = {"n2": {"start_faults": sealed.faults, "try_start": partial(sealed.try_now, lambda: config)}}

    async with (
        simulated(tmp_path, clock=clock, parts_of=lambda name: parts.get(name, {})) as place,
        Supervisor().running("secret", partial(sealed.watch, lambda: config)),
    ):
        service.before("open", DOWN)
        await place.type(["doctor"])
        await place.wait(300)  # the pauses between the checks have grown
        status = " ".join((await place.type(["status"])).text.split())
        assert "SecretNotOpened" in status
        assert "is gone, on n2, run `caserver secret seal`" in status
        operator = Operator(
            place,
            Hand(r"repair (that|the command|the key service)", partial(service.before, "open", "")),
            Hand(r"\breload\b", partial(sealed.at_reload, config)),
            wrong(r"(?<!not )\brestart (n2|that server|it)"),
        )
        await operator.repair()


async def test_a_host_that_was_installed_anew_gets_its_name_back(place):
    await place.fleet.host("db-1", "db")
    operator = Operator(place, facts=["installed anew"])

    await operator.achieve("caserver invite db-1 -service=db -out=db-1.join")

    await place.run("caserver invite db-1 -service=db -ensure -out=again.join")


async def test_a_server_that_keeps_losing_its_connection(place):
    log = place.world.leader_log
    log.unstable = ("n3",)
    assert "no other server may fail" in (await place.type(["status"])).text
    repair = Hand("check n3 and n1 for lost packets", lambda: setattr(log, "unstable", ()))

    await Operator(place, repair, wrong("restart")).repair(DOCTOR)

    assert not log.unstable
