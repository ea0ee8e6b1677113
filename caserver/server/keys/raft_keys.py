"""The keys of the replicated log. Raft stores and sends sealed values, and cannot open any of them."""

from __future__ import annotations

from caserver.server.keys.file_keys import FileKeys
from caserver.server.keys.key_ids import KeyIDs
from caserver.server.keys.keyring import Keyring
from caserver.server.keys.node_identity import NodeIdentity


class StorageKeys(KeyIDs):
    """Gives the keys that authenticate the files of a data directory, and exports."""

    def for_file(self, file: str) -> FileKeys:
        """Return the keys for one kind of file. Ask again after a change of the cluster secrets."""
        return self._keyring.file_keys(file)


class RaftKeys:
    """The keys for the files of a server, and for its connections to other servers."""

    def __init__(self, keyring: Keyring) -> None:
        self.storage = StorageKeys(keyring)
        self._keyring = keyring

    def identity(self, node: str) -> NodeIdentity:
        """Issue the certificate of this server. Ask again after a change of the cluster secrets."""
        return NodeIdentity(self._keyring, node)
