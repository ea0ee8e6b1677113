"""The advice for a change that fails because a provider is not available.

Nothing shows whether such a fault will pass. So the repair and the repetition come first. The override makes services
reject each other, so it comes last, and only for a key that is lost.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from caserver.errors import CaserverError, ProviderUnavailable
from caserver.remedies import Remedy, outside, run
from caserver.server.authority.rotation.bridge import Bridge, SameRoot
from caserver.server.state.stored.model import RootID

_REPEAT = outside("repeat the command")
_FLAG = "add -force-without-cross-signing (ForceWithoutCrossSigning = true)"


class _OldKeyUnavailable(ProviderUnavailable):
    """The change needs the key of the present issuer."""

    override: Remedy


@contextmanager
def needing_old_key(way: Bridge, distrusts: RootID, caught: type[CaserverError] = CaserverError) -> Iterator[None]:
    """Turn a failure of the present issuer's key into ProviderUnavailable, and keep its repair."""
    try:
        yield
    except caught as exc:
        if isinstance(way, SameRoot):
            error = _OldKeyUnavailable.like(exc, "the present key cannot sign a leaf for the proof")
            error.override = outside(f"{_FLAG}, which keeps the root")
        else:
            error = _OldKeyUnavailable.like(exc, "the active root cannot cross-sign the new one")
            error.override = outside(f"{_FLAG}; services then reject new leaves until they have the new root")
        if distrusts:  # the commands that withdraw a root lack the flag
            error.override = run("rotate -force-without-cross-signing").then(_REPEAT)
        raise error from exc


def for_command(error: ProviderUnavailable) -> ProviderUnavailable:
    """Return the error for an operator whose command has failed. The leader repeats its own changes without advice."""
    remedy = error.remedy.then(_REPEAT) if error.remedy else _REPEAT
    if isinstance(error, _OldKeyUnavailable):
        remedy = remedy.otherwise(error.override, "only if the present key is lost for good")
    return ProviderUnavailable(error.bare_detail).with_remedy(remedy)
