"""One step of a change of the cluster secret: seal the stored secrets with the new key.

The leader does this by itself, once all servers have reported that they seal with its current key. Each server compacts its
own log afterwards.
"""

from __future__ import annotations

import structlog

from caserver.common.environment import Clock, Entropy, epoch_seconds
from caserver.server.acl.gate import HMAC_KEY_PURPOSE
from caserver.server.authority.ca_keys import NONCE_BYTES, root_key_purpose
from caserver.server.keys.keyring import Keyring
from caserver.server.state.log import Log, commit
from caserver.server.state.machine.sealing import PENDING_KEY_PURPOSE, sealed_values
from caserver.server.state.settings.configuration import secret_purpose
from caserver.server.state.stored.commands import Reseal
from caserver.server.state.stored.jwt_issuer import key_purpose
from caserver.server.state.stored.model import CAState
from caserver.server.state.stored.sealed import Sealed, sealed_key_id
from caserver.server.state.views.key_change import resealing_obstacle

_BYTES_MAX = 128 << 10  # in one command, far below the limit of the log; later commands take the rest
_log = structlog.get_logger("caserver.authority.resealing")


class Resealing:
    """Replaces secrets that another key sealed."""

    def __init__(self, log: Log, *, keyring: Keyring, clock: Clock, entropy: Entropy) -> None:
        self._log = log
        self._keyring = keyring
        self._clock = clock
        self._entropy = entropy
        self._logged: str | None = None  # the latest obstacle

    @property
    def _current(self) -> str:
        return self._keyring.key_ids[0]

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
        purpose = purpose_of(name)
        opened = self._keyring.open(value, purpose=purpose)
        return self._keyring.seal(opened, purpose=purpose, nonce=self._entropy.bytes(NONCE_BYTES))


def purpose_of(name: str) -> str:
    """Return the associated data of a sealed value by its name in ``state.machine.sealing``."""
    kind, _, rest = name.partition("/")
    match kind:
        case "hmac":
            return HMAC_KEY_PURPOSE
        case "csr":
            return PENDING_KEY_PURPOSE
        case "jwt":
            return key_purpose(rest)
        case "root":
            return root_key_purpose(rest)
        case _:
            return secret_purpose(rest.rpartition("/")[2])
