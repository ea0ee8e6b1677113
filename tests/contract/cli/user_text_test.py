"""Text from users stays text in terminals and suggested commands."""

import asyncio
import json
import subprocess

import pytest
from hypothesis import given
from hypothesis import strategies as st

from caserver.cli import main
from caserver.cli.printers.output import as_json, table
from tests.testkit.api.acl_world import MASTER, get, guarded, put
from tests.testkit.api.world import World
from tests.testkit.doubles.scripted import scripted_server

TEXT = "Köln\x1b[2J\nID: forged\r\x7f\x9b\u202e\u2028"
SHOWN = r"Köln\u001b[2J\nID: forged\r\u007f\u009b\u202e\u2028"


async def run(world: World, *words: str) -> None:
    environ = {"CONSUL_HTTP_ADDR": "{}:{}".format(*world.server.addresses[0]), "CONSUL_HTTP_TOKEN": MASTER}
    assert await asyncio.to_thread(main, words, environ) == 0


@pytest.mark.parametrize("flags", [[], ["-format=json"]], ids=["text", "json"])
@pytest.mark.parametrize(
    ("kind", "path", "members"),
    [("token", "token", {}), ("policy", "policy", {"Name": "p"}), ("host", "join-token", {"Services": ["web"]})],
)
async def test_a_description_stays_in_its_line(
    kind: str, path: str, members: dict[str, object], flags: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    async with guarded() as world:
        assert (await put(world, f"/v1/acl/{path}", members | {"Description": TEXT})).status == 200
        capsys.readouterr()
        await run(world, "acl", kind, "list", *flags)

    assert SHOWN in capsys.readouterr().out


async def test_rules_keep_their_lines(capsys: pytest.CaptureFixture[str]) -> None:
    async with guarded() as world:
        await run(world, "acl", "policy", "create", "-name=p", '-rules=# \u202e\r\n\toperator = "read"\n')

    assert 'Rules:\n# \\u202e\r\n\toperator = "read"\n' in capsys.readouterr().out


def test_errors_and_warnings_have_no_control_characters(capsys: pytest.CaptureFixture[str]) -> None:
    with scripted_server() as server:
        server.answers(TEXT, 400)
        assert main(["members", f"-http-addr={server.address}", TEXT], {}) == 1

    error = capsys.readouterr().err
    assert error.count("Köln") == 2
    assert error.replace("\n", "").isprintable()


@pytest.mark.slow
@given(st.text(st.characters()))
def test_json_keeps_its_meaning_and_a_cell_its_row(text: str) -> None:
    assert json.loads(as_json(text)) == json.loads(json.dumps(text))
    assert as_json(text)[:-1].isprintable()
    assert table([[text, "x"]])[:-1].isprintable()


@pytest.mark.parametrize("service", ["web", "a;b $(c)", "it's", "-dry-run"])
async def test_the_command_in_a_denial_allows_the_service(service: str) -> None:
    path = f"/v1/agent/connect/ca/leaf/{service.replace(' ', '%20')}"
    async with guarded() as world:
        await run(world, "connect", "ca", "deny", "--", service)
        command = (await get(world, path)).text.partition("run: caserver ")[2]
        await run(world, *words_of(command))

        assert (await get(world, path)).status == 200


def words_of(command: str) -> list[str]:
    return subprocess.check_output(["/bin/sh", "-c", f"printf '%s\\n' {command}"], text=True).splitlines()
