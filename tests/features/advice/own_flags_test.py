"""A command that the command line advises reaches the servers that the present command has reached."""

import asyncio
import json
import re

import pytest

from caserver.common.net import error_headers
from caserver.errors import Conflict, ErrorCode
from caserver.remedies import outside, run
from caserver.server.operations.request import Failure
from tests.testkit.doubles.scripted import scripted_server
from tests.testkit.operator.terminal import typed


@pytest.mark.parametrize("command", ["roots", "connect ca roots"])
def test_the_search_for_a_leader_gets_the_flags(command):
    with scripted_server() as server:
        server.answers("No cluster leader", 500)
        flag = f"-http-addr={server.address}"
        printed = typed([*command.split(), flag], {}).text

    assert printed.endswith(f"Find out why: caserver doctor {flag}\n")


async def test_the_note_of_a_list_gets_the_flags(place):
    flag = "-http-addr={}:{}".format(*place.world.server.addresses[0])

    assert f"caserver roots -format=pem {flag} > roots.pem" in await place.run(f"caserver roots {flag}")


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("roots renew-intermediate", "run: caserver rotate {}\n"),
        ("connect ca renew-intermediate", "run: caserver rotate {})\n"),
        ("roots renew-intermediate -dry-run", "run: caserver rotate {}\n"),
        ("jwt-issuer rotate", "run: caserver jwt-issuer enable {}\n"),
        ("config set LeafKeyType=mldsa-65", "run: caserver config set PrivateKeyType=mldsa PrivateKeyBits=65 {}\n"),
    ],
)
async def test_the_remedy_in_a_refusal_gets_the_flags(place, line, advice):
    flag = "-http-addr={}:{}".format(*place.world.server.addresses[0])

    printed = await place.type([*line.split(), flag])

    assert printed.text.endswith(advice.format(flag))


@pytest.mark.parametrize("spelling", ["roots distrust", "connect ca distrust"])
async def test_the_remedy_in_a_warning_gets_the_flags(place, spelling):
    flag = "-http-addr={}:{}".format(*place.world.server.addresses[0])
    root = place.fleet.state.active_root.id

    printed = await place.run(f"caserver {spelling} -dry-run {root} {flag}")

    assert re.search(rf"run: caserver roots withdraw [\w:]+ {flag}\n", printed)
    assert f"after the withdrawal, run: caserver backup {flag}\n" in printed


@pytest.mark.parametrize(
    "line", ["holders", "holders -format=json", "doctor", "hosts read db-1", "roots withdraw -dry-run {}"]
)
async def test_each_command_in_the_remedy_of_a_holder_gets_the_flags_once(place, line):
    flag = "-http-addr={}:{}".format(*place.world.server.addresses[0])
    root = place.fleet.state.active_root.id
    await place.fleet.stop(await place.fleet.checked("db-1", "db"))
    await place.run("caserver hosts update web-1 -service=other")
    await place.run("caserver rotate")
    await place.wait(90)

    text = (await place.type([*line.format(root).split(), flag])).text

    advised = re.findall(r'run(?:: | `)(caserver [^`"\n]*)', text)
    assert any("dismiss" in each for each in advised), text
    assert [each for each in advised if each.count(flag) != 1] == []


async def test_the_remedy_for_a_certificate_gets_the_flags(place):
    flag = "-http-addr={}:{}".format(*place.world.server.addresses[0])
    await place.run("caserver cert tool -cert-out=tool.crt -key-out=tool.key")
    await place.clock.advance(72 * 3600)

    printed = await place.type(["doctor", "-cert=tool.crt", flag])

    assert f"-key-out=leaf.key tool {flag}\n" in printed.text


@pytest.mark.parametrize("command", ["roots", "cluster remove -id=ca3"])
def test_only_the_commands_that_an_error_lists_get_the_flags(command):
    error = Conflict('the name "`caserver rotate`" is barred').with_remedy(run("hosts").then(run("readmit", "a b")))
    error = Failure.of(error.with_code(ErrorCode.NAME_BARRED, name="a b")).error

    with scripted_server() as server:
        server.answers(error.detail, 409)
        server.headers = error_headers.encode(error.code, error.values)
        flag = f"-http-addr={server.address}"
        printed = typed([*command.split(), flag], {}).text

    assert printed.endswith(
        f"\"`caserver rotate`\" is barred; run `caserver hosts {flag}`; then run: caserver readmit 'a b' {flag}\n"
    )


@pytest.mark.parametrize("command", ["status", "doctor", "hosts"])
async def test_an_unknown_token_names_the_variable_that_hides_the_right_one(place, tmp_path, command):
    (file := tmp_path / "management.token").write_text(place.token)
    environ = {
        "CONSUL_HTTP_ADDR": "{}:{}".format(*place.world.server.addresses[0]),
        "CONSUL_HTTP_TOKEN_FILE": str(file),
        "CASERVER_HTTP_TOKEN": "00000000-1111-2222-3333-444444444444",
    }

    printed = await asyncio.to_thread(typed, [command], environ)

    assert "send the token of CONSUL_HTTP_TOKEN_FILE, unset CASERVER_HTTP_TOKEN" in " ".join(printed.text.split())
    for encoding in ("utf-8", "utf-8-sig", "utf-16"):
        file.write_text(environ["CASERVER_HTTP_TOKEN"], encoding)
        assert "unset" not in (await asyncio.to_thread(typed, [command], environ)).text


@pytest.mark.parametrize(("is_listed", "is_flag"), [(False, False), (True, False), (False, True)])
def test_a_variable_that_leads_an_admin_shell_elsewhere_is_named(is_listed, is_flag):
    with scripted_server() as server:
        server.answers("Permission denied", 403)
        listed = ["127.0.0.1:1", *[server.address] * is_listed]
        environ = {"CASERVER_HTTP_SERVERS": ",".join(listed), "CONSUL_HTTP_ADDR": listed[0]}
        flags = [f"-http-addr={server.address}"] * is_flag
        printed = typed(["hosts", *flags], environ | {"CASERVER_HTTP_ADDR": server.address}).text

    assert ("to call the servers of admin.env, unset it" in printed) == (not is_listed and not is_flag)


def test_members_that_a_user_has_named_are_no_notes():
    mappings = {"country": "country", "countryCode": "code", "zones": ["a"], "zoneCodes": ["b", "c"]}
    with scripted_server() as server:
        server.answers(json.dumps({"Name": "m", "Type": "jwt", "Config": {"ClaimMappings": mappings}}))
        code, text = typed(["auth-methods", "read", "m", "-format=json", f"-http-addr={server.address}"], {})

    assert (code, json.loads(text)["Config"]["ClaimMappings"]) == (0, mappings)


def test_a_replaced_remedy_takes_its_commands_along():
    error = Conflict("it fails").with_remedy(run("rotate")).with_remedy(outside("wait"))

    assert (error.detail, error.values) == ("it fails; wait", {})
