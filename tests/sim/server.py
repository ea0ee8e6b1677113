"""The backend of the external provider behind an unreliable network: an action may succeed although its answer is lost."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from dataclasses import dataclass, field
from inspect import iscoroutinefunction
from typing import Any, cast

from caserver.errors import ProviderUnavailable
from caserver.server.providers.ports import Cleanup, Provider, ProviderFactory
from tests.testkit.doubles.controlled_providers import FakeFactory
from tests.testkit.doubles.external import FakeVault

DELAY_MAX = 50.0  # seconds for an answer; longer than any caller waits


@dataclass
class SimServer(FakeVault):
    """The backend and the network to it."""

    chance: random.Random = field(default_factory=random.Random)
    lost: float = 0.0  # share of answers
    late: float = 0.0  # share of answers
    note: Callable[[str], None] = lambda _: None

    def factory(self) -> ProviderFactory:
        inner = super().factory()

        def build(*args: Any, **options: Any) -> Provider:
            return cast("Provider", _Remote(inner.build(*args, **options), self))

        return FakeFactory(inner, build, cast("Cleanup", _Remote(inner.cleanup, self)))

    def heal(self) -> None:
        """Make the backend available and the network reliable."""
        self.down, self.lost, self.late = None, 0.0, 0.0

    async def answered(self, action: str) -> None:
        """Delay or lose the answer to a completed action."""
        if self.chance.random() < self.late:
            self.note(f"server {action} is slow")
            await asyncio.sleep(self.chance.uniform(0.0, DELAY_MAX))
        if self.chance.random() < self.lost:
            self.note(f"server {action}: answer lost")
            raise ProviderUnavailable("the answer of the server was lost")


class _Remote:
    """A provider or cleanup whose answers pass the network."""

    def __init__(self, inner: object, server: SimServer) -> None:
        self._inner, self._server = inner, server

    def __getattr__(self, name: str) -> Callable[..., Any]:
        method = getattr(self._inner, name)

        async def call(*args: object, **options: object) -> object:
            result = await method(*args, **options)
            await self._server.answered(name)
            return result

        return call if iscoroutinefunction(method) else method
