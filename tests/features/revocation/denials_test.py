"""Denied services over HTTP and by command."""

from __future__ import annotations

import json

import pytest

from caserver.cli import main
from tests.testkit.api.world import running
from tests.testkit.doubles.scripted import scripted_server

DENY, ALLOW = "/v1/connect/ca/deny", "/v1/connect/ca/allow"
LEAF = "/v1/agent/connect/ca/leaf/old"


@pytest.mark.parametrize("leader", ["n1", "n2"])
async def test_a_service_is_denied_and_allowed(leader: str) -> None:
    async with running(leader=leader) as world:
        expires = json.loads((await world.fetch("GET", LEAF)).text)["ValidBefore"]
        planned = await world.fetch("PUT", f"{DENY}?service=old&plan=true")
        assert (await world.fetch("GET", LEAF)).status == 200

        answer = await world.fetch("PUT", f"{DENY}?service=old")
        expected = {"Service": "old", "Denied": True, "Leaves": 1, "LastLeafExpiresAt": expires}
        assert json.loads(answer.text) == json.loads(planned.text) == expected
        refused = await world.fetch("GET", LEAF)
        assert (refused.status, "caserver services allow old" in refused.text) == (403, True)

        assert (await world.fetch("PUT", f"{ALLOW}?service=old")).status == 200
        assert (await world.fetch("GET", LEAF)).status == 200


@pytest.mark.parametrize(
    ("target", "status"), [(DENY, 400), (f"{DENY}?service=a/b", 400), (f"{ALLOW}?service=web", 404)]
)
async def test_a_wrong_service_is_refused(target: str, status: int) -> None:
    async with running() as world:
        assert (await world.fetch("PUT", target)).status == status


@pytest.mark.parametrize(
    ("words", "leaves", "target", "shown"),
    [
        (["deny"], 0, DENY, "old gets no new leaf.\nIt has no live leaf. If you expected one, check the name.\n"),
        (["deny"], 1, DENY, "old gets no new leaf.\nIts last leaf stays valid until 2026-12-25T07:46:00Z.\n"),
        (
            ["deny", "-dry-run"],
            2,
            f"{DENY}?plan=true",
            "old would get no new leaf.\n2 leaves stay valid until they expire, the last one at 2026-12-25T07:46:00Z.\n",
        ),
        (["allow"], 0, ALLOW, "old gets new leaves again.\n"),
    ],
)
def test_a_command_shows_what_it_did(
    capsys: pytest.CaptureFixture[str], words: list[str], leaves: int, target: str, shown: str
) -> None:
    expires = "2026-12-25T07:46:00Z" if leaves else None
    document = {"Service": "old", "Denied": True, "Leaves": leaves, "LastLeafExpiresAt": expires}
    with scripted_server() as server:
        server.answers(json.dumps(document))
        code = main(["connect", "ca", *words, f"-http-addr={server.address}", "old"], {})

    assert (code, capsys.readouterr().out) == (0, shown)
    asked, sign = server.asked[0], "&" if "?" in target else "?"
    assert (asked.method, asked.target) == ("PUT", f"{target}{sign}service=old")


def test_a_command_needs_one_service(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["connect", "ca", "deny"], {}) == 1
    assert "name one service" in capsys.readouterr().err
