"""A CA key in the memory of this process."""

from __future__ import annotations

from collections.abc import Callable

from cryptography.hazmat.primitives.asymmetric import ec

from caserver.common.environment import Workers
from caserver.server.keys.private_keys import SignOnlyKey

_FAST_BITS = 256  # EC keys up to this size sign in microseconds on the event loop; other keys use a worker


class LocalKey:
    """Implements ``OpenKey``."""

    def __init__(self, private: SignOnlyKey, workers: Workers) -> None:
        self.private = private  # to seal it
        self.key = key = private.signer
        self._workers = workers
        self._is_fast = isinstance(key, ec.EllipticCurvePrivateKey) and key.key_size <= _FAST_BITS

    async def use[T](self, function: Callable[[], T]) -> T:
        """Run ``function`` here, or in a worker if the key is slow."""
        return function() if self._is_fast else await self._workers.run(function)
