"""The HMAC key with which the secrets of ACL tokens are hashed. It is made once for a CA, and sealed in the state."""

from __future__ import annotations

import hmac

from caserver.common.environment import Entropy
from caserver.errors import Corrupt, Unavailable
from caserver.server.keys.keyring import Keyring
from caserver.server.state.stored.model import CAState
from caserver.server.state.stored.sealed import HMAC_KEY_PURPOSE, NONCE_BYTES, Sealed

HMAC_KEY_BYTES = 32


class TokenKey:
    """Hashes with the HMAC key of a state. It opens no other value, and never returns that key."""

    def __init__(self, keyring: Keyring) -> None:
        self._keyring = keyring
        self._opened: tuple[Sealed, bytes] | None = None  # every request with a token needs it

    def generate(self, entropy: Entropy) -> Sealed:
        """Return the sealed key of a new CA."""
        key = entropy.bytes(HMAC_KEY_BYTES)
        return self._keyring.seal(key, purpose=HMAC_KEY_PURPOSE, nonce=entropy.bytes(NONCE_BYTES))

    def mac(self, state: CAState, message: bytes) -> bytes:
        """Return the HMAC-SHA-256 of ``message``; empty while the state has no key, Unavailable if its key does not open."""
        sealed = state.sealed_hmac_key
        if sealed is None:
            return b""
        opened = self._opened  # read once: a worker thread may ask about another state meanwhile
        if opened is None or opened[0] != sealed:
            try:
                opened = self._opened = (sealed, self._keyring.open(sealed, purpose=HMAC_KEY_PURPOSE))
            except Corrupt as exc:
                raise Unavailable(f"this server cannot check tokens: {exc}") from exc
        return hmac.digest(opened[1], message, "sha256")

    def origin(self, state: CAState) -> str:
        """Return a public name of the key, which identifies a CA.

        It outlasts rotations, restores and changes of the cluster secret. An empty cluster has another one, even with the
        same ClusterID and root.
        """
        return self.mac(state, b"\0origin")[:8].hex()
