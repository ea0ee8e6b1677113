"""Finds a secret in files, states, frames, logs and answers, however it is encoded there.

A plain ``not in`` is blind for most of them: JSON stores bytes in base64, and escapes the line ends of a key.
"""

from __future__ import annotations

import base64
import re
import zlib
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import load_pem_private_key

# For keys that the test does not know: the label of PEM, or the beginning of an EC or RSA key in DER.
ANY_KEY = re.compile(
    rb"PRIVATE KEY|\x02\x01\x01\x04(?:\x1c.{28}|\x20.{32}|\x30.{48}|\x42.{66})(?:\xa0.\x06|\xa1.{1,2}\x03)"
    rb"|\x30\x82..\x02\x01\x00\x02\x82",
    re.DOTALL,
)

Wanted = str | bytes | re.Pattern[bytes]

_LAYERS = 4  # a key is base64 in PEM, in the state, in a part of a restore, and in an export of the log
_PIECE = 12  # bytes of a private number that count as a leak; the first line of a PEM has as many
_BASE64 = re.compile(rb"[\w+/-]{8,}")
_GZIP = re.compile(rb"\x1f\x8b\x08")
_HEX = re.compile(rb"[0-9a-fA-F]{8,}")
_BREAKS = re.compile(rb"\\+[nr]|[\r\n]")
_BYTES_REPR = re.compile(rb"""b'((?:[^'\\]|\\.)*)'|b"((?:[^"\\]|\\.)*)\"""")
_URL_SAFE = bytes.maketrans(b"-_", b"+/")


def leaks(content: str | bytes, *secrets: Wanted) -> list[Wanted]:
    """Return the secrets that ``content`` reveals. A private key in PEM is also found as DER, or as its bare number."""
    assert content, "there is nothing to search"
    layers = [{content.encode(errors="replace") if isinstance(content, str) else content}]
    for _ in range(_LAYERS):
        layers.append({decoded for each in layers[-1] for decoded in _decoded(each)}.difference(*layers))
    everything = b"\0".join(each for layer in layers for each in layer)
    return [each for each in secrets if _is_in(everything, each)]


def files_in(*paths: Path) -> bytes:
    """Return the content of these files, and of all files below these directories."""
    files = [each for path in paths for each in (path, *path.rglob("*")) if each.is_file()]
    assert len(files) >= len(paths), f"there is nothing to search in one of {paths}"
    contents = []
    for each in files:
        with suppress(FileNotFoundError):  # a running server has renamed its draft
            contents.append(each.read_bytes())
    return b"\0".join(contents)


def _is_in(data: bytes, secret: Wanted) -> bool:
    if isinstance(secret, re.Pattern):
        return secret.search(data) is not None
    return any(each in data for each in _forms(secret.encode() if isinstance(secret, str) else secret))


def _forms(secret: bytes) -> Iterator[bytes]:
    """Yield the secret, and the bytes for which its text stands."""
    yield secret
    if b"PRIVATE KEY-----" in secret:
        key = load_pem_private_key(secret, None, unsafe_skip_rsa_key_validation=True)
        assert isinstance(key, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey)
        private = key.private_numbers()
        for number in (
            (private.d, private.p) if isinstance(private, rsa.RSAPrivateNumbers) else (private.private_value,)
        ):
            raw = number.to_bytes((number.bit_length() + 7) // 8)
            yield from (raw[at : at + _PIECE] for at in range(0, len(raw) - _PIECE + 1, _PIECE))
            yield str(number).encode()
        yield secret.splitlines()[1]
    elif len(secret) >= 2 * _PIECE:
        with suppress(ValueError):  # a token
            yield bytes.fromhex(secret.replace(b"-", b"").decode())
        with suppress(ValueError):  # a cluster secret
            yield base64.b64decode(secret, validate=True)


def _decoded(data: bytes) -> Iterator[bytes]:
    """Undo one encoding of each part. The text before a part may look like it, so every alignment is tried."""
    for member in _GZIP.finditer(data):  # a backup has three, and ``files_in`` joins files
        with suppress(zlib.error):
            yield zlib.decompressobj(wbits=31).decompress(memoryview(data)[member.start() :])
    for single, double in _BYTES_REPR.findall(data):
        with suppress(ValueError, DeprecationWarning):
            yield (single or double).decode("unicode_escape").encode("latin-1")
    joined = _BREAKS.sub(b"", data)
    for text in _BASE64.findall(joined):
        for start in range(4):
            part = text[start:].translate(_URL_SAFE)
            yield base64.b64decode(part + b"A" * (-len(part) % 4))
    for text in _HEX.findall(joined.replace(b":", b"")):
        for start in range(2):
            yield bytes.fromhex(text[start : len(text) - (len(text) - start) % 2].decode())
