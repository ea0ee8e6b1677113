"""Scripted answers to ``revoke`` from servers below cluster level 5."""

from __future__ import annotations

import json

import pytest

from caserver.cli.frame.flags import CommandFailed
from caserver.client import UnexpectedResponse
from tests.testkit.doubles.scripted import scripted_server

DONE = {
    "Stolen": ["host web-1"],
    "RootIDs": [],
    "Steps": [],
    "Warnings": [],
    "ValidUntil": None,
    "MayWithdraw": False,
    "ReissueSeconds": 0,
    "HoldersBehind": 0,
    "Behind": [],
    "Unknown": "",
}


@pytest.fixture
def server():
    with scripted_server() as found:
        found.answers(json.dumps(DONE))
        found.computed["/v1/connect/ca/roots"] = lambda _: ("{}", 200)
        found.headers["X-Caserver-Level"] = "4"
        yield found


def queries(server):
    return [each.target.partition("?")[2] for each in server.asked if each.method == "PUT"]


def failure(status):
    error = CommandFailed(f"status {status}")
    error.__cause__ = UnexpectedResponse(status, "") if status else ConnectionError()
    return error
