"""One step of a change of the cluster secret: seal the stored secrets with the new key.

The leader does this by itself, once all servers have reported that they seal with its current key. Each server compacts its
own log afterwards.
"""

from __future__ import annotations

import structlog

from caserver.common.environment import Clock, Entropy, epoch_seconds
from caserver.server.keys.sealed_values import Resealer
from caserver.server.replication.key_change import resealing_obstacle
from caserver.server.replication.log import Log, commit
from caserver.server.state.machine.sealing import sealed_values
from caserver.server.state.stored.commands import Reseal
from caserver.server.state.stored.model import CAState
from caserver.server.state.stored.sealed import NONCE_BYTES, Sealed, sealed_key_id

_BYTES_MAX = 128 << 10  # in one command, far below the limit of the log; later commands take the rest
_log = structlog.get_logger("caserver.authority.resealing")


class Resealing:
    """Replaces secrets that another key sealed."""

    def __init__(self, log: Log, *, resealer: Resealer, clock: Clock, entropy: Entropy) -> None:
        self._log = log
        self._resealer = resealer
        self._clock = clock
        self._entropy = entropy
        self._logged: str | None = None  # the latest obstacle

    @property
    def _current(self) -> str:
        return self._resealer.key_ids[0]

    def is_due(self, state: CAState) -> bool:
        """Return whether another key than the current one sealed a stored secret."""
        return any(sealed_key_id(value) != self._current for value in sealed_values(state).values())

    async def step(self) -> bool:
        """Reseal as many secrets as fit into one command; return False if there is nothing to do or not all servers are ready."""
        state = self._log.state
        outdated, size = dict[str, Sealed](), 0
        for name, value in sealed_values(state).items():
            if sealed_key_id(value) != self._current and size < _BYTES_MAX:
                outdated[name] = value
                size += len(value)
        if not outdated or self._has_obstacle():
            return False
        values = tuple((name, self._resealed(name, value)) for name, value in outdated.items())
        command = Reseal(at=epoch_seconds(self._clock), expect_index=state.roots_index, values=values)
        await commit(self._log, command)
        _log.info("stored secrets are sealed with the current key", key=self._current, secrets=len(values))
        return True

    def _has_obstacle(self) -> bool:
        reason = resealing_obstacle(self._log.leadership, self._current)
        if reason is not None and reason != self._logged:
            _log.info("stored secrets are not sealed with the current key yet", key=self._current, reason=reason)
        self._logged = reason
        return reason is not None

    def _resealed(self, name: str, value: Sealed) -> Sealed:
        return self._resealer.reseal(name, value, nonce=self._entropy.bytes(NONCE_BYTES))
