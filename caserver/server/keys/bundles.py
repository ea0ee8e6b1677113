"""The sets of narrow objects for the three parts that need several of them."""

from __future__ import annotations

from caserver.server.keys.key_ids import KeyIDs
from caserver.server.keys.keyring import Keyring
from caserver.server.keys.raft_keys import StorageKeys
from caserver.server.keys.sealed_values import Resealer, Verifier
from caserver.server.keys.seals import CASeals, ConfigurationSeals, JWTSeals
from caserver.server.keys.token_key import HMAC_KEY_BYTES, TokenKey
from caserver.server.state.machine.sealing import purpose_of, sealed_values, with_sealed_values
from caserver.server.state.stored.model import CAState
from caserver.server.state.stored.sealed import HMAC_KEY_PURPOSE, NONCE_BYTES, Sealed

BLANK_NONCE = bytes(NONCE_BYTES)  # only for values that pass through ``TakeoverKeys.with_derived_nonces``


class LeaderKeys:
    """For the authority, which gives each of its parts only the member that it needs."""

    def __init__(self, keyring: Keyring) -> None:
        self.ca = CASeals(keyring)
        self.configuration = ConfigurationSeals(keyring)
        self.jwt = JWTSeals(keyring)
        self.tokens = TokenKey(keyring)
        self.resealer = Resealer(keyring)
        self.ids = KeyIDs(keyring)


class OfflineKeys:
    """For ``recover`` and ``migrate``, which rewrite the files of a stopped server. Sealed values stay as they are."""

    def __init__(self, keyring: Keyring) -> None:
        self.storage = StorageKeys(keyring)
        self.verifier = Verifier(keyring)


class TakeoverKeys:
    """For the first state from a snapshot of Consul. Every server must compute the same bytes, so nothing is random."""

    def __init__(self, keyring: Keyring) -> None:
        self.ca = CASeals(keyring)
        self.configuration = ConfigurationSeals(keyring)
        self.tokens = TokenKey(keyring)
        self._keyring = keyring

    def sealed_hmac_key(self, cluster_id: str, snapshot_id: str) -> Sealed:
        """Derive the key for token hashes, and seal it with ``BLANK_NONCE``."""
        key = self._keyring.derive(f"hmac/{cluster_id}/{snapshot_id}".encode(), HMAC_KEY_BYTES)
        return self._keyring.seal(key, purpose=HMAC_KEY_PURPOSE, nonce=BLANK_NONCE)

    def with_derived_nonces(self, state: CAState) -> CAState:
        """Seal every value again, with a nonce that is derived from its plaintext.

        This prevents two different plaintexts with one nonce from being stored, which would break AES-GCM.
        """
        values = {}
        for name, value in sealed_values(state).items():
            purpose = purpose_of(name)
            plaintext = self._keyring.open(value, purpose=purpose)
            nonce = self._keyring.derive(f"nonce/{purpose}/".encode() + plaintext, NONCE_BYTES)
            values[name] = self._keyring.seal(plaintext, purpose=purpose, nonce=nonce)
        return with_sealed_values(state, values)
