"""Authenticate stored files with a MAC: only a server with the cluster secret can write them.

Each kind of file has its own key for each cluster secret. The first secret writes, and all of them read. A MAC does not prove
the age of a file: a single server cannot detect that a file was replaced by an older copy.
"""

from __future__ import annotations

import hmac
import json
from collections.abc import Mapping, Sequence
from typing import Any

from msgspec import Struct

from caserver.errors import Corrupt
from caserver.server.state.stored.sealed import KEY_ID_BYTES

MAC_BYTES = 32
_MAC = "mac"
# A first secret that the other servers lack would cut this server off.
PUT_BACK = "put the former secret back as the first one; only if the other servers have the new one first, list the former secret behind the new one"
_SAME_RELEASE = "use the release that wrote it"


class Unreadable(Corrupt):
    """The file is not damaged, but this configuration or release cannot read it."""


class KeyNotConfigured(Unreadable):
    """The file names a cluster secret that this server does not hold. The text has the remedy for a file with data."""

    def __init__(self, problem: str) -> None:
        super().__init__(
            f"{problem}: {PUT_BACK}. If it is lost, or the file is damaged, move the files "
            "out of data_dir and start with -rejoin (for a single server, restore a backup)"
        )
        self.problem = problem


class FileKey(Struct, frozen=True):
    """Key of one cluster secret for one kind of file."""

    key_id: bytes  # of the cluster secret
    secret: bytes

    __repr__ = object.__repr__  # hides the secrets

    def mac(self, content: bytes) -> bytes:
        """Return the HMAC-SHA-256 of ``content``."""
        return hmac.digest(self.secret, content, "sha256")


class FileKeys:
    """All keys for one kind of file."""

    def __init__(self, file: str, keys: Sequence[FileKey]) -> None:
        """``file`` is the name for error messages; the first of ``keys`` is the current one."""
        self.file = file
        self.current = keys[0]
        self._by_id = {each.key_id: each for each in keys}

    def key(self, key_id: bytes) -> FileKey:
        """Return the key with this ID; Unreadable if it is not configured."""
        held = self._by_id.get(key_id)
        if held is None:
            raise KeyNotConfigured(
                f"{self.file} was written with cluster_secret key {key_id.hex()}, which is not configured (configured: "
                f"{', '.join(each.hex() for each in self._by_id)})"
            )
        return held

    def tag(self, content: bytes) -> bytes:
        """Return the ID of the current key and its MAC for ``content``."""
        return self.current.key_id + self.current.mac(content)

    def is_authentic(self, content: bytes, tag: bytes) -> bool:
        """Return whether ``tag`` belongs to ``content``; Unreadable if its key is not configured."""
        return hmac.compare_digest(self.key(tag[:KEY_ID_BYTES]).mac(content), tag[KEY_ID_BYTES:])

    def encode(self, document: Mapping[str, Any]) -> bytes:
        """Encode a document as indented JSON with its tag as the last member."""
        return json.dumps({**document, _MAC: self.tag(_canonical(document)).hex()}, indent=2).encode() + b"\n"

    def decode(
        self, content: bytes, *, version: int, also: int | None = None, first_remedy: str = _SAME_RELEASE
    ) -> dict[str, Any]:
        """Decode a document of format ``version`` or ``also``. ``first_remedy`` is the advice for format 1, which has no MAC.

        ValueError if it was changed or is not such a file, Unreadable if its format or key is unknown.
        """
        try:
            document = json.loads(content)
            found = document["format"]
            if type(found) is int and found not in {version, also}:
                raise other_format(self.file, found, version, first_remedy if found == 1 else _SAME_RELEASE)
            tag = bytes.fromhex(document.pop(_MAC))
        except (KeyError, TypeError, AttributeError, RecursionError) as exc:
            raise ValueError("it is not a file of caserver") from exc
        if not self.is_authentic(_canonical(document), tag):
            raise ValueError("it is damaged, or was edited without the cluster secret")
        return dict(document)


def unverified(content: bytes) -> tuple[str, dict[str, Any]]:
    """Return the key ID that a document names, and the document, which anybody may have written; ValueError."""
    try:
        document = json.loads(content)
        return bytes.fromhex(document.pop(_MAC))[:KEY_ID_BYTES].hex(), dict(document)
    except (KeyError, TypeError, AttributeError, RecursionError) as exc:
        raise ValueError("it is not a file of caserver") from exc


def other_format(file: str, found: object, version: object, remedy: str = _SAME_RELEASE) -> Unreadable:
    """Return the error for a file with another format."""
    return Unreadable(f"{file} has format {found}, this release reads format {version}: {remedy}")


def _canonical(document: Mapping[str, Any]) -> bytes:
    return json.dumps(document, sort_keys=True).encode()
