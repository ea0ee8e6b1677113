"""What the commands say about the presence of hosts."""

import re

import pytest

from caserver.health.cluster import check_hosts
from tests.testkit.cli.scripted_answers import EARLIER, LATER, NOW, answered, host

AWAY = {"Presence": "away", "AwaySince": NOW}
FLEET = [
    host("1", "db", Presence="connected", LastProofTime=EARLIER),
    host("2", "off", **AWAY),
    host("3", "old", Presence="gone"),
    host("4", "new", Presence="unknown"),
    host("5", "spot-1", Ephemeral=True, **AWAY),
    host("6", "spot-2", Ephemeral=True, **AWAY),
    host("7", "spot-3", Ephemeral=True, Presence="gone", KeptUntil=LATER),
]
STATUS = {"Joined": 6, "Hosts": FLEET, "Shared": 0, "MissingSinceRestore": 0, "Silent": 0}
PRESENT = {"Away": 0, "Vanished": 0, "Gone": 0, "Unknown": 0}


def test_only_a_connected_host_is_current_and_machines_that_end_by_themselves_are_counted(capsys):
    failing = host(
        "8", "spot-4", Ephemeral=True, Problems=[{"IsFailing": True, "Service": "web", "Problem": "it fails"}], **AWAY
    )

    rows, notes = answered(capsys, "hosts", [*FLEET, failing])[0].split("\n\n")

    assert rows.splitlines() == [
        "Name    ID        Services  State    Checked  Cause",
        "spot-4  80000000  web       failing  no       web: it fails",
        "db      10000000  web       current  no       -",
        "new     40000000  web       offline  no       it may still reconnect after a change among the servers",
        "off     20000000  web       offline  no       its agent is out of contact; its last known contact was 3m ago",
        "old     30000000  web       offline  no       it has shut down, or was dismissed",
    ]
    assert re.sub(r" -http-addr=\S+", "", notes).splitlines()[:2] == [
        "Offline without a shutdown: 2 ephemeral machines. If none still runs: caserver holders dismiss -vanished",
        "Offline after a shutdown or a dismissal: 1 machine.",
    ]


@pytest.mark.parametrize("line", ["hosts -all", "hosts -detailed", "hosts -format=json", "acl host list"])
def test_the_other_forms_list_every_machine(capsys, line):
    assert answered(capsys, line, FLEET[4:])[0].count("spot-") == 3


def test_a_connected_host_without_a_check_is_named(capsys):
    unchecked = host("8", "cache", Presence="connected", Confirmed=["web"], Unverified=["web"])
    checked = host("9", "edge", Presence="connected", Confirmed=["web"])

    rows = answered(capsys, "hosts", [unchecked, checked])[0].splitlines()

    assert [row.split()[3:5] for row in rows[1:]] == [["current", "no"], ["current", "yes"]]


def test_one_host_is_shown_with_the_beginning_of_its_absence(capsys):
    shown = " ".join(answered(capsys, "hosts read off", FLEET, FLEET)[0].split())

    assert "State: offline; its agent is out of contact; its last known contact was 3m ago" in shown
    assert "Presence: away since 2026-11-23 11:57:00" in shown


@pytest.mark.parametrize(
    ("counts", "result", "warns"),
    [
        (PRESENT, "6 joined, none is offline", False),
        (PRESENT | {"Away": 1, "Vanished": 2, "Silent": 3}, "1 of 6 is offline: off", True),
        (PRESENT | {"Vanished": 2, "Silent": 2}, "6 joined, 2 offline", False),
        (PRESENT | {"Unknown": 6, "Silent": 1}, "1 of 6 have not logged in for an hour", True),
        ({"Silent": 1}, "1 of 6 have not logged in for an hour", True),
        ({}, "6 joined, none is offline", False),
    ],
)
def test_doctor_goes_by_presence_and_by_logins_only_without_it(counts, result, warns):
    assert [(check.result, check.is_warning) for check in check_hosts(STATUS | counts)] == [(result, warns)]


@pytest.mark.parametrize(("has_presence", "code"), [(True, "HostsAway"), (False, "")])
def test_a_failover_does_not_end_the_warning_of_a_host_that_is_off(has_presence, code):
    (check,) = check_hosts(STATUS | PRESENT | {"Unknown": 1}, has_presence=has_presence)

    assert check.code == code
