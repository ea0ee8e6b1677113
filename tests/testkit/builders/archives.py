"""Builds snapshot files, takes them apart, and packs them again."""

from __future__ import annotations

import gzip
import hashlib
import io
import tarfile
from datetime import UTC, datetime
from pathlib import Path

import pytest

from caserver.errors import InvalidArchive
from caserver.server.node.archive import Making, Meta, Server, read
from caserver.server.state.stored.sealed import Sealed

NOW = datetime(2026, 11, 23, 12, 0, 0, 250_000, tzinfo=UTC)
SLICES = [b'["caserver-state",1,100]\n', b"", b'{"head":1}\n', b'["end",2]\n']
SERVERS = (Server("n1", "10.0.0.1:8300"), Server("n2", "[::1]:8300"))
SEAL = Sealed(b"s" * 60)
CONSULS = Path(__file__).parents[2] / "contract" / "data" / "consul-snapshot.tgz"


def made(slices: list[bytes] = SLICES, *, seal: Sealed = SEAL) -> bytes:
    making = Making(slices, index=31)
    while making.advance():
        pass
    return b"".join(making.finish(term=2, servers=SERVERS, seal=seal, now=NOW))


def content(data: bytes) -> tuple[Meta, bytes]:
    return read(io.BytesIO(data))


def refusal(data: bytes) -> str:
    with pytest.raises(InvalidArchive) as caught:
        content(data)
    return caught.value.detail


def members(data: bytes) -> dict[str, bytes]:
    """The files of an archive, read by the standard library."""
    with tarfile.open(fileobj=io.BytesIO(data), mode="r:gz") as tar:
        return {entry.name: tar.extractfile(entry).read() for entry in tar}  # type: ignore[union-attr]


def packed(files: list[tuple[str, bytes]], **changes: object) -> bytes:
    """An archive of these files, made by the standard library."""
    plain = io.BytesIO()
    for name, body in files:
        entry = tarfile.TarInfo(name)
        entry.size = len(body)
        for key, value in changes.items():
            setattr(entry, key, value)
        plain.write(entry.tobuf(tarfile.USTAR_FORMAT) + body + bytes(-len(body) % 512))
    return gzip.compress(plain.getvalue() + bytes(1024))


def resummed(meta: bytes, state: bytes) -> list[tuple[str, bytes]]:
    digests = {"meta.json": meta, "state.bin": state}
    sums = "".join(f"{hashlib.sha256(body).hexdigest()}  {name}\n" for name, body in digests.items())
    return [("meta.json", meta), ("state.bin", state), ("SHA256SUMS", sums.encode())]
