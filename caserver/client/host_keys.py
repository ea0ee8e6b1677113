"""The files with the key of this host, and with the keys of joins whose outcome is unknown.

A new key is on the disk before the servers see it, in a file that belongs to its join token. It replaces the key of the host
only when they have accepted it. Every function raises ClientError if a file cannot be used.
"""

from __future__ import annotations

import errno
import glob
import hashlib
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric import ec

from caserver.client.client import ClientError
from caserver.common.environment import Entropy
from caserver.common.file_remedies import make_directory
from caserver.common.files import DRAFT, replacing
from caserver.common.text.fields import Secret
from caserver.common.text.text_files import Unreadable, read_text
from caserver.errors import InvalidConfig
from caserver.pki.keys import load_private_key, pkcs8_pem

_PENDING = ".caserver-pending"
_LABEL = "Key for the join token with the hash"


@dataclass(frozen=True)
class StoredKey:
    """A key and its file. A line before the PEM block names its join token, except in files of former releases."""

    file: Path
    text: Secret
    key: ec.EllipticCurvePrivateKey

    def is_for(self, join_token: str) -> bool:
        """Whether the key was made for this join token."""
        return _name(join_token) in self.text.reveal()


def read_key(file: Path) -> StoredKey | None:
    """Return the key in a file; None if the file is missing or empty."""
    try:
        text = read_text(file, may_be_empty=True)
    except Unreadable as exc:
        if exc.errno == errno.ENOENT:
            return None
        raise ClientError(exc.problem, exc.remedy) from exc
    return _parsed(file, Secret(text)) if text.strip() else None


def new_key(key_file: Path, join_token: str, entropy: Entropy) -> StoredKey:
    """Create a pending key beside ``key_file``."""
    name, pem = _name(join_token), pkcs8_pem(entropy.private_key("ec", 256)).reveal()
    file = key_file.with_name(f"{key_file.name}.{name}-{entropy.bytes(4).hex()}{_PENDING}")
    made = _parsed(file, Secret(f"{_LABEL} {name}\n{pem}"))
    _write(file, made)
    return made


def plain_key(key_file: Path, entropy: Entropy) -> StoredKey:
    """Create the key of the host as former releases do, for no particular join token."""
    made = _parsed(key_file, pkcs8_pem(entropy.private_key("ec", 256)))
    _write(key_file, made)
    return made


def pending_keys(key_file: Path, join_token: str) -> list[StoredKey]:
    """Return the keys with which this join token may have been used."""
    return usable_keys(*_pending_files(key_file, _name(join_token)))


def usable_keys(*files: Path) -> list[StoredKey]:
    """Return the keys in these files without the damaged ones, which must not prevent a join."""
    found = []
    for each in files:
        with suppress(ClientError):
            found.append(read_key(each))
    return [each for each in found if each is not None]


def adopt(key_file: Path, accepted: StoredKey, *, had_joined: bool = False) -> None:
    """Make a key that of the host, and remove all pending ones. ``had_joined``: a former release may have written the file."""
    _write(key_file, accepted, had_joined=had_joined)
    discard(*_pending_files(key_file, ""), *_pending_files(key_file, "", DRAFT))  # a crash may have left a draft


def discard(*files: Path) -> None:
    """Remove pending keys, if that is possible."""
    for each in files:
        with suppress(OSError):
            each.unlink()


def _name(join_token: str) -> str:
    return hashlib.sha256(join_token.encode()).hexdigest()[:16]


def _pending_files(key_file: Path, name: str, suffix: str = "") -> list[Path]:
    token = name or "?" * len(_name(""))  # not "*": the key of another agent may be host.key.2
    return sorted(key_file.parent.glob(f"{glob.escape(key_file.name)}.{token}-*{_PENDING}{suffix}"))


def _parsed(file: Path, text: Secret) -> StoredKey:
    try:
        key = load_private_key(text)
    except InvalidConfig as exc:
        raise ClientError(f"{file}: {exc}") from exc
    if not isinstance(key, ec.EllipticCurvePrivateKey) or not isinstance(key.curve, ec.SECP256R1):
        raise ClientError(f"{file}: not a P-256 key; remove the file and join again")
    return StoredKey(file, text, key)


def _is_host_key(path: Path, data: bytes, *, had_joined: bool) -> bool:
    """Former releases wrote no label. Such a key looks like any other, so only an earlier join shows that it is ours."""
    if data.startswith(_LABEL.encode()):
        return True
    return had_joined and any(pkcs8_pem(each.key).reveal().encode() == data for each in usable_keys(path))


def _write(path: Path, stored: StoredKey, *, had_joined: bool = False) -> None:
    try:
        make_directory(path.parent, 0o700)
        with replacing(path, is_own=partial(_is_host_key, path, had_joined=had_joined)) as file:
            file.write(stored.text.reveal().encode())
    except OSError as exc:
        raise ClientError(
            f"cannot store the key of this host in {path}: {exc.strerror}", "correct that, and try again"
        ) from exc
