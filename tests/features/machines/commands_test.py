"""The commands about machines and bars, with a real leader."""

import json

from tests.testkit.api.logging_in import post
from tests.testkit.api.machines import bars, join, joined, jwt_of, log_in, set_up
from tests.testkit.api.revoking import read
from tests.testkit.cli.at_leader import run  # noqa: F401 - a fixture

# ruff: noqa: F811 - the fixture


async def test_a_deleted_machine_is_listed_as_barred_until_it_is_readmitted(world, run):
    await joined(world, "zone/vm-1")
    assert "Machine:      zone/vm-1" in await run("hosts read cloud-vm-1")

    assert "To let it join again, run: caserver readmit cloud-vm-1" in await run("hosts delete cloud-vm-1")
    assert (await run("barred")).splitlines()[1].split()[::2] == ["cloud-vm-1", "https://issuer.test", "ago"]
    assert "Value:        zone/vm-1" in await run("barred -detailed")
    assert "`caserver barred` lists them" in await run("readmit cloud-vm-2", 1)
    assert "Readmitted cloud-vm-1." in await run("readmit CLOUD-VM-1")

    assert [await run("barred"), json.loads(await run("barred -format=json"))] == [
        "No machine or subject is barred.\n",
        [],
    ]
    assert (await join(world, jwt_of(world, "zone/vm-1"))).status == 200
    assert "Ended bars: 1" in await run("review -since=1h", None)


async def test_a_bar_is_found_by_its_value_or_its_id_if_names_are_equal(world, run):
    for zone in "abc":
        await joined(world, f"{zone}/vm")
        await run("hosts delete cloud-vm")
    first, *_ = await bars(world)

    assert "Several bars have the name" in await run("readmit cloud-vm", 1)
    for name in (first["ID"][:8], "b/vm", "cloud-vm"):
        await run(f"readmit {name}")
    assert all("ReadmitTime" in each for each in await bars(world))


async def test_a_machine_that_has_never_joined_is_barred_and_readmitted_by_its_value(world, run):
    assert "Barred zone/vm-1." in await run("barred add -method=cloud zone/vm-1")
    assert "give -method" in await run("barred add zone/vm-1", 1)
    assert (await join(world, jwt_of(world, "zone/vm-1"))).status == 403

    await run("readmit zone/vm-1")

    assert (await join(world, jwt_of(world, "zone/vm-1"))).status == 200


async def test_the_text_of_a_platform_stays_text(world, run):
    await joined(world, "vm\x1b[2J\n")
    shown = await run("hosts -detailed")
    await run(f"hosts delete {next(iter(world.log.state.acl.hosts.values())).id}")

    assert "\x1b" not in shown + await run("barred -detailed")


async def test_rejoin_and_prune_bar_no_machine_and_prune_spares_one_that_has_left(world, run):
    (_, token, _), _, _ = [await joined(world, each) for each in ("left", "silent", "keyless")]
    read(await post(world, "/v1/acl/leave", token=token))

    assert "can join again" in await run("hosts delete -rejoin cloud-keyless")
    await world.clock.advance(3 * 3600)
    assert "unless it joins with a JWT" in await run("hosts prune -silent-for=2h -force")

    assert await bars(world) == []
    assert (await run("hosts -all")).splitlines()[1].split()[::3][:2] == ["cloud-left", "offline"]


async def test_the_plan_of_a_login_names_the_flag_that_bars_its_subject(world, run):
    await set_up(world, "logins", MachineClaim=None)
    stolen = read(await log_in(world, jwt_of(world), "logins"))["AccessorID"]

    plain, barring = [await run(f"revoke -accessor-id={stolen[:8]} -dry-run{each}") for each in ("", " -bar")]

    assert f"caserver revoke -accessor-id={stolen} -bar" in plain
    assert ("Block all JWTs of system:web" in barring, "can log in again" in barring) == (True, False)
    assert "-bar needs -accessor-id" in await run("revoke -host=x -bar", 1)


async def test_a_machine_string_takes_no_flag_of_a_join_string(run):
    assert "cannot be used with -service" in await run("invite -method=cloud -service=web", 1)
    assert "cannot be used with a host name" in await run("invite web-1 -method=cloud", 1)
    assert "-method is empty" in await run("invite -method=", 1)
