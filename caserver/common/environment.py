"""Clock, randomness and worker threads: with ``workers``, the only sources of time, random numbers and threads in the program.

``server.daemon`` creates them and passes them down. Tests and the simulator pass their own, and so run the real code in virtual
time. ``tests/unit/architecture_test.py`` refuses other uses of these modules.

Nearly every module names these types, so this one loads asyncio and the certificate library only at their first use.
"""

from __future__ import annotations

import random
import secrets
import time
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from datetime import UTC, datetime
from functools import cache
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from caserver.common.key_types import PrivateKey


class Clock(Protocol):
    """Reads time and waits."""

    def now(self) -> datetime:
        """Return the current time in UTC."""
        ...

    def monotonic(self) -> float:
        """Return seconds that never jump, for deadlines and ages."""
        ...

    async def sleep(self, seconds: float) -> None:
        """Wait; zero lets other tasks run once."""
        ...

    def timeout(self, seconds: float) -> AbstractAsyncContextManager[object]:
        """Limit the time of an ``async with`` block, like ``asyncio.timeout``."""
        ...


class Entropy(Protocol):
    """Draws randomness."""

    def bytes(self, count: int) -> bytes:
        """Return random bytes for keys, serial numbers and IDs."""
        ...

    def uniform(self, low: float, high: float) -> float:
        """Return a random number between ``low`` and ``high``, for jitter only."""
        ...

    def private_key(self, kind: str, bits: int) -> PrivateKey:
        """Create an ``ec`` (224, 256, 384, 521) or ``rsa`` (2048, 4096) key; RSA may take seconds."""
        ...


class Workers(Protocol):
    """Runs blocking functions off the event loop."""

    async def run[T](self, function: Callable[..., T], *args: object) -> T:
        """Run ``function(*args)`` and return its result."""
        ...


class SystemClock:
    """The clocks of the machine."""

    def now(self) -> datetime:
        """Return the current time in UTC."""
        return datetime.now(UTC)

    def monotonic(self) -> float:
        """Return the seconds of the monotonic clock."""
        return time.monotonic()

    async def sleep(self, seconds: float) -> None:
        """Wait."""
        import asyncio  # noqa: PLC0415 - see above

        await asyncio.sleep(seconds)

    def timeout(self, seconds: float) -> AbstractAsyncContextManager[object]:
        """Return ``asyncio.timeout``."""
        import asyncio  # noqa: PLC0415 - see above

        return asyncio.timeout(seconds)


class SystemEntropy:
    """The random generator of the operating system."""

    def bytes(self, count: int) -> bytes:
        """Return random bytes."""
        return secrets.token_bytes(count)

    def uniform(self, low: float, high: float) -> float:
        """Return a random number for jitter."""
        return random.uniform(low, high)

    def private_key(self, kind: str, bits: int) -> PrivateKey:
        """Create an EC, RSA or ML-DSA key."""
        from cryptography.hazmat.primitives.asymmetric import ec, rsa  # noqa: PLC0415 - see above

        from caserver.common.key_types import CURVES, MLDSA_KEYS  # noqa: PLC0415

        if kind == "mldsa":
            return MLDSA_KEYS[bits].generate()
        if kind == "rsa":
            return rsa.generate_private_key(public_exponent=65537, key_size=bits)
        return ec.generate_private_key(CURVES[bits])


class InlineWorkers:
    """Runs functions at once in the event loop, for tests and the simulator."""

    async def run[T](self, function: Callable[..., T], *args: object) -> T:
        """Run ``function(*args)``."""
        return function(*args)


@cache  # an upgrade may replace the installed files while this process runs
def release() -> str:
    """Return the installed version of caserver; ``unknown`` if it runs from source without installation."""
    from importlib.metadata import PackageNotFoundError, version  # noqa: PLC0415 - loads slowly, and seldom needed

    try:
        return version("caserver")
    except PackageNotFoundError:
        return "unknown"


def epoch_seconds(clock: Clock) -> int:
    """Return the present time as the state and certificates have it: in whole seconds since 1970."""
    return int(clock.now().timestamp())
