"""Credentials that log in at a cluster in memory."""

from __future__ import annotations

import json
import threading
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from email.message import Message
from pathlib import Path
from typing import Any

from caserver.client import Answer, UnexpectedResponse
from caserver.client.login import AuthMethodLogin, Login
from tests.testkit.doubles.fakes import ManualClock, SeededEntropy
from tests.testkit.waiting import HANG_LIMIT

LIFE = 3600


@dataclass
class Cluster:
    """Gives a numbered token to each login."""

    asked: list[tuple[str, str, dict[str, Any]]] = field(default_factory=list)
    fails: bool = False
    acls: bool = True
    before: threading.Event | None = None  # waited for by each login
    began: threading.Event = field(default_factory=threading.Event)

    def call(self, method: str, path: str, *, body: bytes) -> Answer:
        self.asked.append((method, path, json.loads(body)))
        self.began.set()
        if self.before is not None:
            assert self.before.wait(HANG_LIMIT)
        if not self.acls:
            raise UnexpectedResponse(401, "ACL support disabled")
        if self.fails:
            raise UnexpectedResponse(403, "Permission denied")
        made = datetime(2026, 3, 1, tzinfo=UTC)
        token = {
            "SecretID": f"t{len(self.asked)}",
            "CreateTime": made,
            "ExpirationTime": made + timedelta(seconds=LIFE),
        }
        return Answer(Message(), json.dumps(token, default=datetime.isoformat).encode())


class Rig:
    def __init__(self, path: Path) -> None:
        self.clock, self.cluster, self.jwt = ManualClock(), Cluster(), path / "jwt"
        self.jwt.write_text("first\n")
        self.login = Login(
            self.cluster.call, AuthMethodLogin("m1", self.jwt), clock=self.clock, entropy=SeededEntropy()
        )

    @property
    def token(self) -> str:
        secret = self.login.token()
        assert secret is not None
        return secret.reveal()
