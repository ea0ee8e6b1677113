"""When this host may run a command, so that the replicas of a service do not restart together. Pure functions."""

from __future__ import annotations

import zlib

from cryptography import x509

from caserver.client.effect import Chain, path_of
from caserver.client.leaf import TrustBundle
from caserver.host.workload.settings import Workload

_MARGIN = 60.0  # seconds before the expiry of a leaf from which no command waits


def until_exec_roots(workload: Workload, seed: bytes, now: float) -> float:
    """Return the seconds until the turn of ``exec_roots``. Without a spread of its own, it has that of ``exec``."""
    if workload.roots_spread:
        return _until_turn(workload.roots_spread, workload.roots_offset, seed, now)
    return _until_turn(workload.spread, workload.offset, seed, now)


def until_exec(workload: Workload, loaded: Chain | None, bundle: TrustBundle | None, now: float) -> float:
    """Return the seconds until the turn of ``exec``. It waits only while the ``loaded`` chain is known to work.

    The spread takes at most half of the time that this leaf has left, so a failed command can still be repeated. All turns
    shrink alike: with a common deadline, replicas whose leaves expire together would restart together.
    """
    if not (workload.spread and loaded and bundle and path_of(loaded, bundle)):
        return 0.0
    left = x509.load_der_x509_certificate(loaded[0]).not_valid_after_utc.timestamp() - _MARGIN - now
    share = min(1.0, max(0.0, left) / 2 / workload.spread)
    return share * _until_turn(workload.spread, workload.offset, loaded[0], now)


def _until_turn(spread: float, offset: float | None, seed: bytes, now: float) -> float:
    """Return the seconds until the offset of this host in the periods of the spread. ``seed`` differs between hosts.

    Periods follow the clock. Delays that count from a change would let two hosts meet after two changes.
    """
    if offset is None:
        offset = spread * zlib.crc32(seed) / (1 << 32)
    return (offset - now) % spread if spread else 0.0
