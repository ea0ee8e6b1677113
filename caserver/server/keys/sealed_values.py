"""Work on sealed values of any kind: verify, compare and reseal them. No plaintext leaves these methods.

``name`` is the name of a value in ``state.machine.sealing``. It decides the purpose.
"""

from __future__ import annotations

import hashlib
import hmac
from contextlib import suppress

from caserver.errors import Corrupt
from caserver.server.keys.key_ids import KeyIDs
from caserver.server.keys.keyring import Keyring
from caserver.server.keys.token_key import TokenKey
from caserver.server.state.machine.sealing import purpose_of
from caserver.server.state.stored.model import CAState
from caserver.server.state.stored.sealed import Sealed, secret_purpose

SEAL_PURPOSE = "snapshot"  # of the sealed hash of a snapshot
DATACENTER_PURPOSE = "snapshot-datacenter"


class Verifier(KeyIDs):
    """Checks sealed values that come from a file."""

    def verify(self, name: str, value: Sealed) -> None:
        """Raise Corrupt unless the value opens. This prevents a restore of a CA whose keys nobody can use."""
        self._keyring.open(value, purpose=purpose_of(name))


class SnapshotKeys(Verifier):
    """Seals snapshots, and checks them."""

    def __init__(self, keyring: Keyring) -> None:
        super().__init__(keyring)
        self._token_key = TokenKey(keyring)

    def origin(self, state: CAState) -> str:
        """As ``TokenKey.origin``: it tells whether two states belong to the same CA."""
        return self._token_key.origin(state)

    def seal_hash(self, state_hash: bytes, *, nonce: bytes) -> Sealed:
        """Return the seal of a snapshot whose state has this SHA-256."""
        return self._keyring.seal(state_hash, purpose=SEAL_PURPOSE, nonce=nonce)

    def seal_datacenter(self, datacenter: str, *, nonce: bytes) -> Sealed:
        """Seal the datacenter of a snapshot. It is no secret, but an edit would change the SPIFFE IDs of a new cluster."""
        return self._keyring.seal(datacenter.encode(), purpose=DATACENTER_PURPOSE, nonce=nonce)

    def open_datacenter(self, sealed: Sealed) -> str:
        """Reverse ``seal_datacenter``; Corrupt if the value was altered."""
        return self._keyring.open(sealed, purpose=DATACENTER_PURPOSE).decode()

    def is_seal_of(self, seal: Sealed, encoded: bytes) -> bool:
        """Return whether a server with the cluster secret saved this state. This prevents a restore of an edited file."""
        with suppress(Corrupt):
            return self._keyring.open(seal, purpose=SEAL_PURPOSE) == hashlib.sha256(encoded).digest()
        return False


class Resealer(KeyIDs):
    """Moves sealed values to the current cluster secret."""

    def reseal(self, name: str, value: Sealed, *, nonce: bytes) -> Sealed:
        """Seal the same secret again, for the same purpose; Corrupt if it does not open."""
        purpose = purpose_of(name)
        return self._keyring.seal(self._keyring.open(value, purpose=purpose), purpose=purpose, nonce=nonce)


class SecretComparer:
    """Tells the audit trail whether a secret of the configuration has changed."""

    def __init__(self, keyring: Keyring) -> None:
        self._keyring = keyring

    def is_same(self, setting: str, one: Sealed, other: Sealed) -> bool:
        """Return whether two values of a setting hold the same secret; Corrupt if they differ and one does not open.

        A secret looks different each time it is sealed, so different bytes must be opened. Equal bytes are not.
        """
        if one == other:
            return True
        purpose = secret_purpose(setting)
        return hmac.compare_digest(self._keyring.open(one, purpose=purpose), self._keyring.open(other, purpose=purpose))
