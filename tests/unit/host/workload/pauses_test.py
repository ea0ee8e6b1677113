"""Only a check that has seen the result of a command ends the pause before its next run."""

import shlex
from datetime import UTC, datetime
from functools import partial
from ssl import PEM_cert_to_DER_cert

import pytest
from cryptography import x509
from msgspec.structs import replace

from caserver.client.model.bundles import Partner
from caserver.common.holder_times import PAUSE
from caserver.host.workload.check import GRACE
from caserver.host.workload.commands import BURST_TIME
from tests.testkit.builders import mesh
from tests.testkit.doubles.identities import Host
from tests.testkit.host.effect_rig import CHECK, RESTART, Rig

RELOAD = ("systemctl", "reload", "web")


@pytest.fixture
def rig(tmp_path):
    return Rig(tmp_path / "web")


async def seconds_between_runs(rig, *changes):
    """Make one change in each second, and return the intervals of the commands that follow."""
    rig.ran.clear()
    for change in changes:
        await rig.after(1, change)
    await rig.after(3 * BURST_TIME)
    return [later[0] - earlier[0] for earlier, later in zip(rig.ran, rig.ran[1:], strict=False)]


@pytest.mark.parametrize(("check", "seconds"), [(CHECK, 1), (None, PAUSE)])
async def test_a_successful_check_ends_the_pause(rig, check, seconds):
    async with rig.agent(command=RELOAD, check=check):
        assert await seconds_between_runs(rig, rig.host.renew, rig.host.renew) == [seconds]


@pytest.mark.parametrize(
    ("command", "seconds"),
    [
        ("/usr/bin/systemctl try-reload-or-restart web@1.service", 1),
        ("nginx -c /etc/web.conf -s reload", 1),
        ("pkill -USR2 -F /run/haproxy.pid", 1),
        ("systemctl reload nginx haproxy", PAUSE),
        ("systemctl reload mesh.target", PAUSE),
        ("systemctl reload web*", PAUSE),
        ("systemctl restart web", PAUSE),
        ("pkill -HUP haproxy", PAUSE),
        ("/usr/local/bin/reload-all", PAUSE),
        ("sh -c 'nginx -s reload && systemctl reload haproxy'", PAUSE),
    ],
)
async def test_a_command_that_may_reload_an_unchecked_program_keeps_its_pause(rig, command, seconds):
    async with rig.agent(command=tuple(shlex.split(command)), check=CHECK):
        assert await seconds_between_runs(rig, rig.host.renew, rig.host.renew) == [seconds]


@pytest.mark.parametrize(("commands", "seconds"), [({"command": RELOAD}, 1), ({"roots_command": RELOAD}, PAUSE)])
async def test_new_roots_need_no_pause_unless_they_need_a_restart(rig, commands, seconds):
    async with rig.agent(check=CHECK, **commands):
        assert await seconds_between_runs(rig, rig.host.add_root, rig.host.add_root) == [seconds]


async def test_a_service_with_a_restart_keeps_the_pause_of_its_reload(rig):
    async with rig.agent(command=RELOAD, roots_command=RESTART, check=CHECK):
        assert await seconds_between_runs(rig, rig.host.renew, rig.host.renew) == [PAUSE]


def add_partner(host):
    root = PEM_cert_to_DER_cert(mesh.root("ec-384", start=datetime.now(UTC)))
    host.federate({"eu.example": Partner(("web",), (root,))})


def add_root_of_the_same_name(host):
    bundle = host.identities.bundle
    name = x509.load_der_x509_certificate(bundle.roots[0]).subject.get_attributes_for_oid(x509.OID_COMMON_NAME)[0].value
    root = PEM_cert_to_DER_cert(mesh.root("ec-384", name=name, start=datetime.now(UTC)))
    host.publish(replace(host.identities, bundle=replace(bundle, roots=(*bundle.roots, root))))


@pytest.mark.parametrize("has_new_leaf", [False, True])
@pytest.mark.parametrize("change", [add_partner, add_root_of_the_same_name])
async def test_a_change_that_the_check_cannot_see_keeps_the_pause(rig, change, has_new_leaf):
    def changes():
        change(rig.host)
        if has_new_leaf:
            rig.host.renew()

    async with rig.agent(command=RELOAD, check=CHECK):
        assert await seconds_between_runs(rig, rig.host.renew, changes) == [PAUSE]


async def test_such_a_change_brings_the_pause_back_for_a_command_that_still_waits(rig):
    async with rig.agent(command=RELOAD, check=CHECK):
        await rig.after(5, rig.host.renew)
        renewals = [rig.host.renew] * 4  # the last one waits for the start limit of systemd

        assert await seconds_between_runs(rig, *renewals, partial(add_partner, rig.host)) == [1, 1, PAUSE]


@pytest.mark.parametrize(("renewed", "seconds"), [(("web", "db"), 1), (("db",), PAUSE)])
async def test_a_shared_command_keeps_its_pause_unless_each_check_would_notice_a_lost_signal(rig, renewed, seconds):
    rig.host = Host("web", "db")
    async with rig.agent(command=RELOAD, check=CHECK):
        db = replace(rig.workload, service="db", directory=rig.directory.with_name("db"), check=("127.0.0.1", 5432))
        rig.add_program(db)
        await rig.after(2 * BURST_TIME)

        assert await seconds_between_runs(rig, rig.host.renew, partial(rig.host.renew, *renewed)) == [seconds]


@pytest.mark.parametrize("trait", [{"names_roots": False}, {"is_down": True}], ids=["no roots", "closed port"])
async def test_a_check_that_verifies_nothing_keeps_the_pause(rig, trait):
    vars(rig).update(trait)
    async with rig.agent(command=RELOAD, check=CHECK):
        assert await seconds_between_runs(rig, rig.host.renew, rig.host.renew) == [PAUSE]


async def test_an_earlier_check_does_not_end_the_pause_after_a_lost_signal(rig):
    async with rig.agent(command=RELOAD, check=CHECK):
        rig.ignores = True

        assert (await seconds_between_runs(rig, rig.host.renew, rig.host.renew))[0] == PAUSE


async def test_a_signal_that_is_lost_without_the_pause_is_repeated(rig):
    async with rig.agent(command=RELOAD, check=CHECK):
        await rig.after(1, rig.host.renew)
        rig.ignores = True
        await rig.after(1, rig.host.renew)
        rig.ignores = False
        assert rig.leaf != rig.host.identities.leaves["web"]

        await rig.after(GRACE + 1)

        assert (rig.leaf, rig.effect.obstacle) == (rig.host.identities.leaves["web"], None)


@pytest.mark.parametrize("position", [0, 1])
@pytest.mark.parametrize(("command", "seconds"), [(RELOAD, PAUSE), (("other",), 1)], ids=["shared", "its own"])
async def test_a_shared_command_keeps_its_pause_for_a_service_without_a_check(rig, command, seconds, position):
    async with rig.agent(command=RELOAD, check=CHECK):
        workloads = [rig.workload]
        other = replace(
            rig.workload, service="db", directory=rig.directory.with_name("db"), command=command, check=None
        )
        workloads.insert(position, other)
        rig.delivery.workloads = workloads

        assert await seconds_between_runs(rig, rig.host.renew, rig.host.renew) == [seconds]


async def test_quick_changes_stay_below_the_start_limit_of_systemd(rig):
    async with rig.agent(command=RELOAD, check=CHECK):
        intervals = await seconds_between_runs(rig, *[rig.host.renew] * 5)

    assert intervals == [1, 1, 1, 7]
