from __future__ import annotations

import json

import pytest

from caserver.cli import main
from tests.testkit.doubles.scripted import scripted_server

PENDING = {
    "ID": "3-5a1f09b2",
    "Provider": "vault",
    "Address": "https://vault:8200",
    "Namespace": "",
    "Path": "connect-intermediate",
    "Left": ["the key caserver-x-3 and every issuer with that key"],
    "NotBefore": "2026-11-23T12:00:00Z",
    "Reason": "Vault at https://vault:8200 cannot be reached",
}
SHOWN = """\
ID          3-5a1f09b2
Provider    vault
Address     https://vault:8200
Path        connect-intermediate
Left        the key caserver-x-3 and every issuer with that key
Not Before  2026-11-23T12:00:00Z
Reason      Vault at https://vault:8200 cannot be reached
"""


@pytest.mark.parametrize(
    ("cleanups", "shown"), [([PENDING], SHOWN), ([], "No cleanup is pending.\n")], ids=["one", "none"]
)
def test_list_shows_leftovers_and_their_place(
    capsys: pytest.CaptureFixture[str], cleanups: list[object], shown: str
) -> None:
    with scripted_server() as server:
        server.answers(json.dumps({"Cleanups": cleanups}))

        code = main(["connect", "ca", "cleanup", "list", f"-http-addr={server.address}"], {})

    assert (code, capsys.readouterr().out) == (0, shown)
    assert server.asked[0].target == "/v1/connect/ca/cleanup"


def test_list_as_json(capsys: pytest.CaptureFixture[str]) -> None:
    with scripted_server() as server:
        server.answers(json.dumps({"Cleanups": [PENDING]}))

        main(["connect", "ca", "cleanup", "list", f"-http-addr={server.address}", "-format=json"], {})

    assert json.loads(capsys.readouterr().out) == {"Cleanups": [PENDING]}


def test_forget_shows_the_leftovers(capsys: pytest.CaptureFixture[str]) -> None:
    with scripted_server() as server:
        server.answers_in_turn(json.dumps({"Cleanups": [PENDING]}))
        server.answers('{"Success":true}')

        code = main(["connect", "ca", "cleanup", "forget", f"-http-addr={server.address}", "3-5a1f09b2"], {})

    output = capsys.readouterr().out
    assert (code, output.startswith("Abandoned: 3-5a1f09b2\n"), output.endswith(SHOWN)) == (0, True, True)
    asked = server.asked[1]
    assert (asked.method, asked.target) == ("PUT", "/v1/connect/ca/cleanup/forget?id=3-5a1f09b2")


def test_forget_reports_a_refusal(capsys: pytest.CaptureFixture[str]) -> None:
    with scripted_server() as server:
        server.answers_in_turn(json.dumps({"Cleanups": []}))
        server.answers('no cleanup "9" is pending', 404)

        code = main(["connect", "ca", "cleanup", "forget", f"-http-addr={server.address}", "9"], {})

    assert code == 1
    assert "Unexpected response code: 404" in capsys.readouterr().err


def test_forget_needs_one_id(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["connect", "ca", "cleanup", "forget"], {}) == 1
    assert "name one cleanup" in capsys.readouterr().err
