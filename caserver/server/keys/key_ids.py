"""The IDs of the cluster secrets. They are public: operators see them, and sealed values and stored files begin with one."""

from __future__ import annotations

from caserver.server.keys.keyring import Keyring


class KeyIDs:
    """Tells which cluster secrets this server has now."""

    def __init__(self, keyring: Keyring) -> None:
        self._keyring = keyring

    @property
    def key_ids(self) -> tuple[str, ...]:
        """IDs of all secrets in hex, current first."""
        return self._keyring.key_ids
