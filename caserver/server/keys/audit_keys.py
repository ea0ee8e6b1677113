"""The MACs that connect the lines of an audit trail. ``audit/chain.py`` describes the lines."""

from __future__ import annotations

from hashlib import blake2b

from caserver.server.keys.keyring import Keyring

_MAC_BYTES = 16


class AuditKey:
    """Makes the MACs of one cluster secret."""

    def __init__(self, key_id: str, key: bytes) -> None:
        self.key_id = key_id
        self._key = key

    def mac(self, before: str, body: bytes) -> str:
        """Return the MAC of a line in hex: keyed BLAKE2b. ``before`` is the MAC of the previous line."""
        return blake2b(before.encode() + body, key=self._key, digest_size=_MAC_BYTES).hexdigest()


class AuditKeys:
    """Gives the keys that write and verify an audit trail."""

    def __init__(self, keyring: Keyring) -> None:
        self._keyring = keyring

    def current(self) -> AuditKey:
        """Return the key for new lines."""
        key_id, key = next(iter(self._keyring.audit_keys.items()))
        return AuditKey(key_id, key)

    def by_id(self) -> dict[str, AuditKey]:
        """Return the key of each cluster secret, to verify lines."""
        return {key_id: AuditKey(key_id, key) for key_id, key in self._keyring.audit_keys.items()}
