"""An advised command reaches the servers that the present command has reached."""

import shlex

import pytest

from tests.testkit.doubles.scripted import scripted_server
from tests.testkit.operator.terminal import typed


def refused(body, command="cert web", status=500):
    """Return the output of a command that gets this error, with FLAG in place of its own flag."""
    with scripted_server() as server:
        server.answers(body, status)
        flag = f"-http-addr={server.address}"
        return typed([*command.split(), flag], {}).text.replace(flag, "FLAG")


@pytest.mark.parametrize(
    ("sent", "shown"),
    [
        ("denied; to allow it, run: caserver services allow -- -x", "run: caserver services allow FLAG -- -x\n"),
        ("first run `caserver upgrade finish`; then go on", "run `caserver upgrade finish FLAG`; then"),
        ("run `caserver roots csr`; then run: caserver rotate", "csr FLAG`; then run: caserver rotate FLAG\n"),
        ("no such host; `caserver hosts` shows names", "`caserver hosts FLAG` shows"),
        ("export them: caserver roots -format=pem > a.pem", "caserver roots FLAG -format=pem > a.pem\n"),
        ("see: caserver partners. It has the cause", "caserver partners FLAG. It"),
    ],
)
def test_advice_in_an_error_gets_the_flags(sent, shown):
    assert shown in refused(sent, status=400)


@pytest.mark.parametrize(
    "sent",
    [
        "follow: caserver help lost-majority",
        "see how: caserver hosts delete -h",
        "run: caserver install /etc/caserver",
        "to apply it on each server, run: caserver reload",
        "`caserver doctor` at the partner has the cause",
        "run `caserver doctor` on that server",
        "barred until `caserver readmit`",
        "not supported: caserver has no roles",
        "run: caserver status -http-addr=other:8500",
    ],
)
def test_a_command_that_is_not_for_these_servers_stays(sent):
    printed = refused(sent, status=400)

    assert (sent in printed, "FLAG" in printed) == (True, False)


def test_the_usage_stays():
    printed = refused("", "config set")

    assert ("Example: caserver config set" in printed, "Usage: caserver config set [" in printed) == (True, True)
    assert "FLAG" not in printed.partition("Usage")[2]


@pytest.mark.parametrize("command", ["roots", "connect ca roots"])
def test_the_search_for_a_leader_gets_the_flags(command):
    assert refused("No cluster leader", command).endswith("Find out why: caserver doctor FLAG\n")


@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("before", "command", "advised"),
    [
        ("services deny web", "cert web", "services allow"),
        ("", "forecast", "rotate"),
        ("", "roots", "roots"),
        ("", "roots distrust", "roots withdraw"),
    ],
)
async def test_advice_of_a_cluster_has_the_flags_once(place, before, command, advised):
    flag = "-http-addr={}:{}".format(*place.world.server.addresses[0])
    if before:
        await place.run(f"caserver {before}")

    printed = (await place.type([*shlex.split(command), flag])).text

    lines = [line for line in printed.splitlines() if ": caserver " in line and "caserver help" not in line]
    assert [line for line in lines if line.count(flag) != line.count("caserver ")] == []
    assert any(f"caserver {advised} {flag}" in line for line in lines), printed


@pytest.mark.asyncio
async def test_data_gets_no_flags(place):
    flag = "-http-addr={}:{}".format(*place.world.server.addresses[0])
    created = await place.run(f"caserver policies create a -description='run: caserver rotate' {flag}")

    assert flag not in created + await place.run(f"caserver forecast -format=json {flag}")
