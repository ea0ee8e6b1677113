"""How long a job may take. Some devices do one thing at a time, so a job may have to wait for others first."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable

from caserver.common.awaiting import within
from caserver.common.environment import Clock
from caserver.errors import ProviderUnavailable
from caserver.server.config.device_settings import DeviceSettings
from caserver.server.providers.pkcs11.jobs import Create, Job, Sign


class Timeouts:
    """Waits for the answers of all children of one server."""

    def __init__(
        self, settings: DeviceSettings, clock: Clock, others_made_key: Callable[[float], Awaitable[bool]]
    ) -> None:
        """``others_made_key`` returns whether another server was making a key within the given last seconds."""
        self._settings, self._clock, self._others_made_key = settings, clock, others_made_key
        self._making = 0  # keys
        self._made_at = self._signed_at = -math.inf  # monotonic

    @property
    def key_made_ago(self) -> float:
        """Seconds since this server was last making a key; 0 while it does."""
        return 0.0 if self._making else self._clock.monotonic() - self._made_at

    async def answer[T](self, job: Job, read: Callable[[], Awaitable[T]]) -> T:
        """Return the result of ``read``, which may be cancelled and called again; ProviderUnavailable if it is late."""
        settings = self._settings
        if isinstance(job, Sign):
            answer = await self._within("sign_timeout", settings.sign_timeout, read, extra=settings.key_timeout)
            self._signed_at = self._clock.monotonic()
            return answer
        if not isinstance(job, Create):
            return await self._within("login_timeout", settings.login_timeout, read, extra=settings.key_timeout)
        self._making += 1
        try:
            return await self._within("key_timeout", settings.key_timeout, read, extra=0.0)
        finally:
            self._making, self._made_at = self._making - 1, self._clock.monotonic()

    async def _within[T](self, setting: str, seconds: float, read: Callable[[], Awaitable[T]], *, extra: float) -> T:
        """The time starts anew while the device is known to do other work, for at most ``extra`` seconds."""
        last_start = self._clock.monotonic() + seconds + extra
        while True:
            try:
                return await within(self._clock, seconds, read())
            except TimeoutError:
                may_wait = extra and self._clock.monotonic() < last_start
                if not (may_wait and await self._was_busy(seconds)):
                    limit = f"{seconds:g} s (connect.pkcs11.{setting})"
                    raise ProviderUnavailable(f"the module gave no answer within {limit}") from None

    async def _was_busy(self, seconds: float) -> bool:
        """Signatures of other servers do not count: they would hide a module that hangs only here."""
        ago = min(self.key_made_ago, self._clock.monotonic() - self._signed_at)
        return ago < seconds or await self._others_made_key(seconds)
