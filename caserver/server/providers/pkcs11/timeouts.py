"""How long a job may take. Some devices do one thing at a time, so a job may have to wait for a new key first."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from typing import TypeVar

from caserver.common.environment import Clock, within
from caserver.errors import ProviderUnavailable
from caserver.server.config.device_settings import DeviceSettings
from caserver.server.providers.pkcs11.jobs import Create, Job, Sign

T = TypeVar("T")


class Timeouts:
    """Waits for the answers of all children of one server."""

    def __init__(
        self, settings: DeviceSettings, clock: Clock, others_made_key: Callable[[float], Awaitable[bool]]
    ) -> None:
        """``others_made_key`` returns whether another server was making a key within the given last seconds."""
        self._settings, self._clock, self._others_made_key = settings, clock, others_made_key
        self._making = 0  # keys
        self._made_at = -math.inf  # monotonic

    @property
    def key_made_ago(self) -> float:
        """Seconds since this server was last making a key; 0 while it does."""
        return 0.0 if self._making else self._clock.monotonic() - self._made_at

    async def answer(self, job: Job, read: Callable[[], Awaitable[T]]) -> T:
        """Return the result of ``read``, which may be cancelled and called again; ProviderUnavailable if it is late."""
        settings = self._settings
        if not isinstance(job, Create):
            limit = (
                ("sign_timeout", settings.sign_timeout)
                if isinstance(job, Sign)
                else ("login_timeout", settings.login_timeout)
            )
            return await self._within(*limit, read, behind_key=settings.key_timeout)
        self._making += 1
        try:
            return await self._within("key_timeout", settings.key_timeout, read, behind_key=0.0)
        finally:
            self._making, self._made_at = self._making - 1, self._clock.monotonic()

    async def _within(self, setting: str, seconds: float, read: Callable[[], Awaitable[T]], *, behind_key: float) -> T:
        """The time starts anew while the cluster makes a key, for at most ``behind_key`` seconds."""
        last_start = self._clock.monotonic() + seconds + behind_key
        while True:
            try:
                return await within(self._clock, seconds, read())
            except TimeoutError:
                may_wait = behind_key and self._clock.monotonic() < last_start
                if not (may_wait and (self.key_made_ago < seconds or await self._others_made_key(seconds))):
                    limit = f"{seconds:g} s (connect.pkcs11.{setting})"
                    raise ProviderUnavailable(f"the module gave no answer within {limit}") from None
