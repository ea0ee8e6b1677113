"""Sets up the log of the workload agent and of the signer for pods."""

from __future__ import annotations

import socket
from typing import Protocol

from caserver.common.environment import SystemClock
from caserver.common.telemetry import logs
from caserver.host.workload.access import Access


class Logged(Protocol):
    """The settings of a process that concern its log."""

    @property
    def access(self) -> Access:
        """Its token never appears."""

    @property
    def log_level(self) -> str:
        """The lowest level."""

    @property
    def log_json(self) -> bool:
        """Whether lines are JSON."""


def configure_logs(settings: Logged) -> None:
    """Log as the settings say, and never the token."""
    token = settings.access.client.token
    logs.configure(
        level=settings.log_level,
        as_json=settings.log_json,
        node=socket.gethostname(),
        clock=SystemClock(),
        secrets=() if token is None else (token,),
    )
