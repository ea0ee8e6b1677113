"""A blocked ``revoke`` or ``rotate -wait`` names each blocker and gives each piece of advice once."""

import pytest

from tests.testkit.judges.output import noise
from tests.testkit.operator.simulated import simulated

pytestmark = [pytest.mark.asyncio, pytest.mark.slow]
OPEN = ["^Warning: connections that are open"]
COMMANDS = [["revoke", "-service=api"], ["rotate", "-wait"]]


@pytest.mark.parametrize("command", COMMANDS)
async def test_a_host_that_is_away_is_named_once_with_one_way_past_it(command, tmp_path):
    async with simulated(tmp_path) as place:
        await place.fleet.stop(await place.host("db-1", "db"))
        code, printed = await place.type(command)

    assert (code, noise(printed, OPEN)) == (1, []), printed
    assert (printed.count("  host db-1  "), printed.count(" -skip-away\n"), "-force" in printed) == (1, 1, False), (
        printed
    )
    assert "holders dismiss" not in printed
    assert printed.splitlines()[-1].startswith("Not finished")


@pytest.mark.parametrize("command", COMMANDS)
async def test_hosts_that_fail_during_the_wait_share_one_line_and_one_remedy(command, tmp_path):
    async with simulated(tmp_path) as place:
        for name in ("db-1", "db-2", "db-3"):
            (await place.host(name, "db")).obstacle = "CommandFailed"
        code, printed = await place.type(command)

    (line,) = (line for line in printed.splitlines() if "db-" in line)
    assert (code, noise(printed, OPEN)) == (1, []), printed
    assert line.startswith("Waiting for db on host db-1, db on host db-2, db on host db-3. For each one: ")
    assert "-force" not in printed.partition("After the repair")[0]


async def test_the_result_lists_the_remaining_blockers_if_one_has_recovered(tmp_path):
    async with simulated(tmp_path) as place:
        returning = await place.host("db-1", "db")
        await place.fleet.stop(returning, await place.host("db-2", "db"))

        async def start():
            returning.is_running = True

        place.fleet.each_second.append(start)
        code, printed = await place.type(["revoke", "-service=api"])

    end = printed.rpartition("Cause\n")[2]
    assert (code, "host db-1" in end, "host db-2" in end) == (1, False, True), printed
    assert printed.count(" -skip-away\n") == 1, printed


@pytest.mark.parametrize("fault", ["fails", "is away"])
async def test_force_claims_no_wait_for_a_holder_that_it_passes(fault, tmp_path):
    async with simulated(tmp_path) as place:
        host = await place.host("db-1", "db")
        if fault == "fails":
            host.obstacle = "CommandFailed"
        else:
            await place.fleet.stop(host)
        assert (await place.type(["revoke", "-service=api"])).code == 1
        code, printed = await place.type(["revoke", "-continue", "-force"])

    claims = [words for words in ("Waiting for db", "to get new leaves") if words in printed]
    assert (code, claims, "db-1" in printed) == (0, [], True), printed


async def test_a_rotation_mentions_an_unfinished_revocation(tmp_path):
    async with simulated(tmp_path) as place:
        (await place.host("db-1", "db")).obstacle = "CommandFailed"
        own = [(await place.type(["revoke", f"-service={name}"])).text for name in ("api", "web")]
        others = [await place.run(f"caserver {command}") for command in ("rotate -dry-run", "rotate")]

    warning = "Warning: a revocation is unfinished"
    assert [warning in printed for printed in own + others] == [False, False, True, True], own + others
    assert "run: caserver revoke -continue\n" in others[1]
