"""``caserver connect ca status`` and ``leaves`` against a scripted server."""

from __future__ import annotations

import io
import json
from collections.abc import Iterator
from contextlib import redirect_stdout
from typing import Any

import pytest

from caserver.cli import main
from caserver.cli.calls.api import API
from caserver.cli.frame.flags import CommandFailed, Parsed
from caserver.cli.released.status import watch
from tests.testkit.doubles.scripted import Scripted, scripted_server

OLD, NEW = "90:d2:aa:01:77", "c5:bc:bb:02:88"
ROOTS = [
    {"ID": NEW, "Active": True, "Issuer": "CN=new", "NotAfter": "2036-11-23T12:00:00Z", "LiveLeaves": 3,
     "DistrustedAt": None, "RemovedAt": None, "KeptBecause": ""},
    {"ID": OLD, "Active": False, "Issuer": "CN=old", "NotAfter": "2027-11-23T12:00:00Z", "LiveLeaves": 10,
     "DistrustedAt": None, "RemovedAt": "2026-11-29T12:00:00Z", "KeptBecause": "its last leaf expires then"},
]  # fmt: skip
ROTATION = {"FromRootID": OLD, "ToRootID": NEW, "CrossSigned": True, "Services": 10, "Moved": 3,
            "MovedAt": "2026-11-23T12:00:25Z", "Stalled": "", "Unknown": ""}  # fmt: skip
PAGE = """\
Trust domain  x.consul
Leader        ca2
Services      10
Live leaves   13

Root         Active  Issuer  Left    Live leaves
c5:bc:bb:02  true    CN=new  10y 3d  3
90:d2:aa:01  false   CN=old  1y 0d   10

Rotation to root c5:bc:bb:02
[###############...................................] 30 %
3 of 10 services have moved, the last is expected in 25s.
To see the others: caserver services -root=former -http-addr={}

Root 90:d2:aa:01 is removed in 6d 0h, because its last leaf expires then.
"""


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


@pytest.fixture
def server() -> Iterator[Scripted]:
    with scripted_server() as script:
        yield script


def status(moved: int | None = 3, **members: Any) -> str:
    """Return the answer of a server; ``moved`` is None without a rotation."""
    document = {"TrustDomain": "x.consul", "Leader": "ca2", "Services": 10, "Leaves": 13, "Truncated": False,
                "DeniedServices": [], "Roots": ROOTS}  # fmt: skip
    return json.dumps(document | {"Rotation": None if moved is None else ROTATION | {"Moved": moved}} | members)


def run(server: Scripted, *words: str) -> int:
    return main(["connect", "ca", *words, f"-http-addr={server.address}"], {})


def test_status_shows_roots_and_progress(server: Scripted, capsys: pytest.CaptureFixture[str]) -> None:
    server.answers(status())

    assert run(server, "status") == 0
    assert capsys.readouterr().out == PAGE.format(server.address)


def test_status_says_what_is_wrong(server: Scripted, capsys: pytest.CaptureFixture[str]) -> None:
    rotation = ROTATION | {"CrossSigned": False, "Stalled": "No leader is known"}
    roots = [ROOTS[0], ROOTS[1] | {"DistrustedAt": "2026-11-23T11:00:00Z"}]
    server.answers(status(Leader="", Truncated=True, DeniedServices=["old-web"], Rotation=rotation, Roots=roots))
    run(server, "status")
    shown = capsys.readouterr().out

    for text in (
        "none is known",
        "old-web",
        "held up: No leader is known.",
        "not cross-signed",
        "not in the ledger",
        f"withdraw {OLD[:11]} -http-addr={server.address}\n",
    ):
        assert text in shown


def test_watching_prints_a_line_for_each_change_and_ends_when_refused(
    server: Scripted, capsys: pytest.CaptureFixture[str]
) -> None:
    server.answers_in_turn(status(3), status(3), status(10), status(None, Leader=""))
    server.answers("Permission denied", 403)

    assert run(server, "status", "-watch") == 1
    shown = capsys.readouterr()
    assert shown.out.splitlines() == [
        "2026-11-23T12:00:00Z leader ca2; 3 of 10 services have moved to root c5:bc:bb:02",
        "2026-11-23T12:00:00Z leader ca2; 10 of 10 services have moved to root c5:bc:bb:02",
        "2026-11-23T12:00:00Z no leader; no rotation, services: 10",
    ]
    assert "Permission denied" in shown.err
    assert [each.target.partition("?")[2] for each in server.asked[:2]] == [
        "index=&stale=&wait=10s",
        "index=7&stale=&wait=10s",
    ]


def test_watching_replaces_the_page_in_a_terminal(server: Scripted) -> None:
    server.answers_in_turn(status(3), status(4))
    server.answers("Permission denied", 403)
    with redirect_stdout(Terminal()) as terminal:
        run(server, "status", "-watch")
    first, second = terminal.getvalue().removeprefix("\x1b[J").split("\x1b[J")

    assert first == f"{PAGE.format(server.address)}\x1b[{PAGE.count(chr(10))}F"
    assert "] 40 %\n4 of 10 services" in second


@pytest.mark.parametrize("outage", [("stopping", 503), ("No cluster leader", 500)])
def test_watching_goes_on_after_the_loss_of_the_server(server, capsys, outage):
    pauses = list[float]()

    def pause(seconds: float) -> None:
        pauses.append(seconds)
        if len(pauses) == 2:
            server.answers_in_turn(status(4))
            server.answers("Permission denied", 403)

    server.answers_in_turn(status(3))
    server.answers(*outage)
    with pytest.raises(CommandFailed, match="Permission denied"):
        watch(API(Parsed({"http-addr": server.address}), {}), pause)
    shown = capsys.readouterr()

    assert [line[21:32] for line in shown.out.splitlines()] == ["leader ca2;"] * 2
    assert shown.err.count("Trying again until the server answers.") == 1


def test_watching_fails_if_there_was_never_an_answer(server: Scripted, capsys: pytest.CaptureFixture[str]) -> None:
    server.answers("No cluster leader", 500)

    assert run(server, "status", "-watch") == 1
    assert "No cluster leader" in capsys.readouterr().err


def test_leaves_are_a_table_with_a_hint_to_the_next_page(server: Scripted, capsys: pytest.CaptureFixture[str]) -> None:
    leaf = {"Service": "web", "Leaves": 2, "RootID": NEW, "IssuedAt": "2026-11-23T11:00:00Z",
            "RenewsAt": "2026-11-26T04:00:00Z", "ExpiresAt": "2026-11-26T11:00:00Z"}  # fmt: skip
    server.answers(json.dumps({"Total": 9, "Matched": 5, "Truncated": True, "Leaves": [leaf]}))

    assert run(server, "leaves", "-search=w", "-offset=3", "-limit=1", "-root=c5:bc") == 0
    assert server.asked[0].target == "/v1/connect/ca/leaves?limit=1&offset=3&root=c5%3Abc&search=w"
    assert capsys.readouterr().out == (
        "Service  Leaves  Root         Issued                Expires               Left\n"
        "web      2       c5:bc:bb:02  2026-11-23T11:00:00Z  2026-11-26T11:00:00Z  2d 23h\n"
        "\n"
        "1 of 5 services; see the next ones with -offset=4\n"
        "The list is incomplete: the ledger is full, and the leaves that expire first were removed from it.\n"
    )


@pytest.mark.parametrize(("matched", "has_more"), [(4, False), (5, True)])
def test_services_names_the_next_page_only_if_there_is_one(server, capsys, matched, has_more):
    leaf = {"Service": "web", "Leaves": 2, "RootID": NEW, "IssuedAt": "2026-11-23T11:00:00Z",
            "RenewsAt": "2026-11-26T04:00:00Z", "ExpiresAt": "2026-11-26T11:00:00Z"}  # fmt: skip
    server.answers(json.dumps({"Total": 9, "Matched": matched, "Truncated": False, "Leaves": [leaf]}))

    assert main(["services", "-offset=3", "-limit=1", f"-http-addr={server.address}"], {}) == 0
    assert ("add -offset=4" in capsys.readouterr().out) == has_more


@pytest.mark.parametrize(("reason", "is_expected"), [("Moving", True), ("Silent", False), ("CommandFailed", False)])
def test_a_holder_that_needs_a_repair_is_not_expected_at_a_time(server, capsys, reason, is_expected):
    behind = [{"Service": "web", "Holder": "host web-1", "Reason": reason, "LastContact": None}]
    server.answers(status(Rotation=ROTATION | {"Behind": behind}))

    assert run(server, "status") == 0
    assert ("the last is expected" in capsys.readouterr().out) == is_expected
