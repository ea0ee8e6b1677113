"""The forecast over HTTP and on the command line."""

from __future__ import annotations

import json
from datetime import UTC, datetime

import pytest

from caserver.cli import main
from caserver.errors import CaserverError
from tests.testkit.api.world import PEERS, START, running
from tests.testkit.doubles.scripted import scripted_server

PATH = "/v1/connect/ca/forecast"
EVENTS = [
    {
        "Subject": "Vault token",
        "Action": "Renew it",
        "ActAt": "2026-12-15T07:50:00Z",
        "ExpiresAt": "2026-12-20T12:32:00Z",
        "Automatic": True,
        "Problem": "Vault is sealed",
    },
    {
        "Subject": "Root c5:bc:4b:12",
        "Action": "Rotate the root",
        "ActAt": "2036-11-13T11:55:00Z",
        "ExpiresAt": "2036-11-20T11:55:00Z",
        "Automatic": False,
        "Problem": "",
    },
]
SHOWN = """\
If nobody acts, something fails at 2026-12-20T12:32:00Z (27d 0h left). Not checked: HTTPS certificates of n2, n3.

Act At                Left     By        Subject           Action
2026-12-15T07:50:00Z  21d 19h  caserver  Vault token       Renew it
2036-11-13T11:55:00Z  9y 357d  you       Root c5:bc:4b:12  Rotate the root

Problems:
Vault token: Vault is sealed
"""


@pytest.mark.parametrize("leader", ["n1", "n2"])
@pytest.mark.parametrize("query", ["", "?consistent", "?stale"])
async def test_a_root_must_be_rotated_ten_days_before_it_expires(leader: str, query: str) -> None:
    async with running(dev=False, leader=leader) as world:
        answer = await world.fetch("GET", PATH + query)
        active = world.log.state.active_root

    assert answer.status == 200
    assert active is not None
    document = json.loads(answer.text)
    assert document == {
        "FailsAt": "2036-11-20T11:55:00Z",
        "Events": [
            {
                "Subject": f"Root {active.id[:11]}",
                "Action": "To replace the root, run: caserver rotate",
                "ActAt": "2036-11-10T11:55:00Z",
                "ExpiresAt": "2036-11-20T11:55:00Z",
                "Automatic": False,
                "Problem": "",
                "Urgent": False,
                "Kind": "Root",
            }
        ],
        "UncheckedServers": [name for name in PEERS if name not in {"n1", leader}],
    }


@pytest.mark.parametrize("query", ["", "?stale"])
async def test_https_certificates_of_all_servers_are_listed(query: str) -> None:
    until = datetime(2027, 2, 1, tzinfo=UTC)
    async with running(dev=False, node="n2", certificate=(START, until)) as world:
        document = json.loads((await world.fetch("GET", PATH + query)).text)

    assert document["FailsAt"] == "2027-02-01T00:00:00Z"
    subjects = [each["Subject"] for each in document["Events"]]
    assert subjects[:3] == [f"HTTPS certificate of {name}" for name in PEERS]
    assert document["UncheckedServers"] == []


async def test_servers_with_an_error_are_named() -> None:
    def fail() -> None:
        raise CaserverError("internal error")

    async with running(dev=False) as world:
        world.hop.before = fail
        answer = await world.fetch("GET", PATH)

    assert json.loads(answer.text)["UncheckedServers"] == ["n2", "n3"]


async def test_with_auto_rotate_nobody_has_to_act() -> None:
    async with running(config={"AutoRotate": True, "RotationPeriod": "720h"}) as world:
        document = json.loads((await world.fetch("GET", PATH)).text)

    assert document["FailsAt"] is None
    assert [(each["ActAt"], each["Automatic"]) for each in document["Events"]] == [("2026-12-23T12:00:00Z", True)]


def test_the_command_shows_who_must_act(capsys: pytest.CaptureFixture[str]) -> None:
    with scripted_server() as server:
        server.answers(
            json.dumps({"FailsAt": "2026-12-20T12:32:00Z", "Events": EVENTS, "UncheckedServers": ["n2", "n3"]})
        )

        code = main(["connect", "ca", "forecast", f"-http-addr={server.address}"], {})

    assert (code, capsys.readouterr().out) == (0, SHOWN)
    assert server.asked[0].target == PATH
