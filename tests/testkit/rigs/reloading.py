"""A server's configuration that the test changes and reloads."""

from __future__ import annotations

from dataclasses import dataclass, field

from caserver.server.config.agent_config import AgentConfig
from caserver.server.daemon.endpoints import Endpoints
from tests.testkit.builders.formats import parse_initial


def config(**flags: object) -> AgentConfig:
    """The settings of a node in memory."""
    given = {key.replace("__", "."): value for key, value in flags.items()}
    return AgentConfig.load([], flags={"dev": True, **given}, environ={}, hostname="n1")


@dataclass
class Agent:
    """Records the settings that it applies."""

    applied: list[AgentConfig] = field(default_factory=list)
    endpoints: list[Endpoints] = field(default_factory=list)
    initialized: bool = True

    def apply(self, settings: AgentConfig, endpoints: Endpoints) -> None:
        self.applied.append(settings)
        self.endpoints.append(endpoints)


def check_connect(settings: AgentConfig) -> None:
    parse_initial(settings.connect.ca_provider, settings.connect.ca_config)
