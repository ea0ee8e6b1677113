"""Each problem of the servers gives its own sentence, and a remedy."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

import pytest

from caserver.health.cluster import check_expiry, check_problems, check_servers
from caserver.health.links import LinkFault, LinkKind
from caserver.server.daemon.health import STALLED_AFTER

OURS = "Set a new Token: caserver connect ca set-config"


def server(name: str, **changes: object) -> dict[str, object]:
    usual = {"Leader": name == "ca1", "SerfStatus": "alive", "Healthy": True, "Voter": True, "LastContact": "50ms"}
    return {"Name": name, **usual, **changes}


@pytest.mark.parametrize(
    ("third", "spare", "sentence"),
    [
        ({}, 1, "3 connected, leader ca1; 1 more may fail"),
        ({"SerfStatus": "failed", "Healthy": False}, 0, "ca3 is down or cut off; the next failure stops the CA"),
        (
            {"Healthy": False, "LastContact": "2s"},
            0,
            "ca3 falls behind (last contact: 2s); the next failure stops the CA",
        ),
        (
            {"Healthy": False, "LastContact": "never"},
            0,
            "ca3 falls behind (last contact: never); the next failure stops the CA",
        ),
        ({"Voter": False}, 0, "ca3 is catching up and has no vote; the next failure stops the CA"),
    ],
)
def test_the_servers(third: dict[str, object], spare: int, sentence: str) -> None:
    servers = [server("ca1"), server("ca2"), server("ca3", **third)]

    (found,) = check_servers({"FailureTolerance": spare, "Servers": servers})

    assert (found.result, bool(found.remedy)) == (sentence, bool(third))


@pytest.mark.parametrize(("silent", "hangs"), [(0.05, False), (STALLED_AFTER, False), (STALLED_AFTER + 0.1, True)])
def test_a_restart_is_advised_when_the_leader_advises_it(silent: float, hangs: bool) -> None:
    servers = [server("ca1"), server("ca2"), server("ca3", Healthy=False, LastContact=f"{silent}s")]

    (found,) = check_servers({"FailureTolerance": 0, "Servers": servers})

    assert ("may hang" in found.result, "restart it" in found.remedy) == (hangs, hangs)


def test_each_code_gets_its_remedy() -> None:
    degraded = [{"Code": "VaultRefused", "Reason": "no policy"}, {"Code": "NewCode", "Reason": "of a later release"}]

    known, unknown = check_problems("provider", degraded)

    assert (known.result, known.remedy) == (
        "VaultRefused: no policy",
        "add the missing permission to the policy in Vault",
    )
    assert unknown.remedy
    assert [each.remedy for each in check_problems("provider", [])] == [""]


def event(day: int, *, automatic: bool = False, problem: str = "", urgent: bool = False) -> dict[str, Any]:
    at = f"2026-12-{day:02}T00:00:00Z"
    return {
        "Subject": "Vault token",
        "Action": "Renew it" if automatic else OURS,
        "ActAt": at,
        "ExpiresAt": at,
        "Automatic": automatic,
        "Problem": problem,
        "Urgent": urgent,
    }


@pytest.mark.parametrize(
    ("events", "sentences"),
    [
        ([], ["nothing to replace by hand"]),
        ([event(2, automatic=True)], ["nothing to replace by hand"]),
        ([event(9), event(20)], ["nothing to replace by hand until 2026-12-09T00:00:00Z"]),
        ([event(2, urgent=True), event(20)], ["Vault token expires"]),
        (
            [event(2, urgent=True), event(20, automatic=True, problem="permission denied")],
            ["Vault token expires", "Vault token expires, and its renewal fails: permission denied"],
        ),
    ],
)
def test_what_expires(events: list[dict[str, Any]], sentences: list[str]) -> None:
    found = check_expiry({"Events": events, "UncheckedServers": []})

    assert [each.result for each in found] == sentences
    assert [bool(each.remedy) for each in found] == [each.startswith("Vault") for each in sentences]
    assert "Renew it" not in {each.remedy for each in found}, "that is an action of caserver"


def test_servers_that_did_not_answer_are_named():
    (found,) = check_expiry({"Events": [], "UncheckedServers": ["ca2", "ca3"]})

    assert found.result == "nothing to replace by hand; not checked: HTTPS certificates of ca2, ca3"


@pytest.mark.parametrize(("lasted", "is_pending"), [(2, True), (31, False)])
def test_a_server_that_is_still_heard_fails_by_the_age_of_its_link_fault(lasted: float, is_pending: bool) -> None:
    since = "2030-01-01T00:00:00Z"
    servers = [server("ca1"), server("ca2", SerfStatus="failed", Healthy=False, StableSince=since)]
    link = LinkFault(LinkKind.INBOUND_ONLY, "ca1", "ca2", "10.0.0.2:8300", lasted)

    (found,) = check_servers(
        {"FailureTolerance": 0, "Servers": servers}, datetime(2030, 1, 2, tzinfo=UTC), link_faults={"ca2": link}
    )

    assert (found.result.startswith("ca2 runs, but"), found.is_pending) == (True, is_pending)


@pytest.mark.parametrize(("contact", "sentence"), [("1s", "2 connected"), ("9s", "ca3 does not answer and may hang")])
def test_the_servers_without_a_leader(contact: str, sentence: str) -> None:
    servers = [server("ca2", Healthy=False), server("ca3", Healthy=False, LastContact=contact)]

    (found,) = check_servers({"FailureTolerance": 0, "Servers": servers})

    assert found.result.partition(" (")[0] == sentence
