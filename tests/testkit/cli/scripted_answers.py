"""Runs commands against a scripted server, and builds its answers about hosts."""

from __future__ import annotations

import json
from typing import Any

import pytest

from caserver.cli import main
from tests.testkit.doubles.scripted import Scripted, scripted_server

Capture = pytest.CaptureFixture[str]
NOW, EARLIER, LATER = (f"2026-11-23T{each}:00Z" for each in ("11:57", "09:00", "13:00"))  # the server says 12:00
HOST = {
    "ID": "11111111-2222-3333-4444-555555555555",
    "JoinToken": "00a3d4e5-0000-4000-8000-000000000001",
    "Description": "rack 7",
    "Services": ["web", "db"],
    "Joined": False,
    "ExpirationTime": "2026-11-23T12:25:49Z",
    "CreateTime": "2026-11-23T11:25:49Z",
    "CreateIndex": 5,
    "ModifyIndex": 5,
}


def answered(capsys: Capture, line: str, *documents: object) -> tuple[str, list[str]]:
    """Return the output of a command that gets these answers, and its requests."""
    with scripted_server() as server:
        server.answers_in_turn(*map(json.dumps, documents))
        main([*line.split(), f"-http-addr={server.address}"], {})
    return capsys.readouterr().out, [f"{each.method} {each.target}" for each in server.asked]


def host(start: str, name: str, **members: Any) -> dict[str, Any]:
    usual = {"Description": "", "Services": ["web"], "Joined": True, "CreateTime": EARLIER, "LastProofTime": NOW}
    return {"ID": start.ljust(36, "0"), "Name": name, **usual, **members}


class Session:
    """Runs commands against a server with scripted answers."""

    def __init__(self, server: Scripted, capsys: pytest.CaptureFixture[str]) -> None:
        self.server = server
        self._capsys = capsys

    def run(self, *words: str, answers: tuple[object, ...] = (), environ: dict[str, str] | None = None) -> int:
        self.server.answers_in_turn(*map(json.dumps, answers))
        self.code = main(["acl", *words, f"-http-addr={self.server.address}"], environ or {})
        self.out, self.err = self._capsys.readouterr()
        return self.code

    def sent(self, number: int = -1) -> Any:
        return json.loads(self.server.asked[number].body)

    @property
    def targets(self) -> list[str]:
        return [f"{each.method} {each.target}" for each in self.server.asked]
