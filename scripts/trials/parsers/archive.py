"""Fuzz the reader of snapshot files.

It may raise only InvalidArchive. In a file that it accepts, ``tarfile`` and ``json`` must find the same content.
Checksums would stop nearly every mutation, so the first byte of an input chooses the layer that the rest stands for.
"""

from __future__ import annotations

import gzip
import hashlib
import io
import json
import re
import tarfile
from contextlib import suppress
from datetime import UTC, datetime

from caserver.common.text.text_files import decode
from caserver.errors import InvalidArchive
from caserver.server.node import archive
from caserver.server.state.stored.sealed import Sealed
from scripts.trials.parsers.checks import ROOT, expand, repeated, require, require_equal, require_message

WORDS = (
    *(b"./", b"._", b" path=", b" size=", b" GNU.sparse.name="),
    *(b"meta.json", b"state.bin", b"SHA256SUMS", b"ustar\x0000", b"ustar  \x00", b"00000000000\x00", b"\x1f\x8b\x08"),
    *(b'"Version":', b'"Index":', b'"Size":', b'"Seal":', b'"ID":', b"null", b"1e400", b"\\ud800", b"\x64\xdb\0\0\0"),
)
_BLOCK = 512
_BETWEEN = b"\n--\n"  # between meta.json and state.bin
_SIZE = b"@size"  # stands for the size of state.bin


def seeds() -> list[bytes]:
    """Return a small snapshot in each layer, two damaged ones, and those of Consul and of the releases."""
    files = _members(_SMALL)
    meta = files["meta.json"].replace(b'"Size":%d' % len(files["state.bin"]), b'"Size":' + _SIZE)
    stored = [ROOT / "tests/contract/data/consul-snapshot.tgz", *sorted(ROOT.glob("tests/releases/*/builtin/*.snap"))]
    return [
        b"\0" + _SMALL,
        b"\1" + gzip.decompress(_SMALL),
        b"\1" + _SMALL,
        *(b"\0" + _repacked(files, each) for each in (tarfile.PAX_FORMAT, tarfile.GNU_FORMAT)),
        # Name, size, type, format and prefix, each with a value that changes nothing.
        *(
            b"\2\1" + at.to_bytes(2) + new
            for at, new in ((0, b"s"), (124, b"0"), (156, b"0"), (257, b"u"), (345, b"\0"))
        ),
        b"\3" + meta + _BETWEEN + files["state.bin"],
        b"\3" + meta.replace(_SIZE, b"1") + _BETWEEN + files["state.bin"],
        b"\1" + gzip.decompress(_SMALL).replace(b",100]", b",101]"),
        b'\3{"X":' + repeated(b"[", 3) + repeated(b"]", 3) + b"," + meta[1:] + _BETWEEN + files["state.bin"],
        *(b"\0" + each.read_bytes() for each in stored),
    ]


def check(data: bytes) -> None:
    """Read the file that ``data`` stands for."""
    file = _file(data)
    try:
        meta, state = archive.unpack(io.BytesIO(file))
        _compare(file, meta, state)
        encoded = archive.encoded_state(state)
    except InvalidArchive as exc:
        require_message(exc.detail)
        return
    require_equal(encoded, _joined_records(state), "the records of state.bin differ")
    if encoded:  # no server saves an empty state
        require_equal(archive.read(io.BytesIO(_written(encoded)))[1], encoded, "the state changed when saved again")


def _file(data: bytes) -> bytes:
    layer, rest = data[0] % 4 if data else 0, data[1:]
    if layer == 0:
        return rest
    tar = (bytes, _patched, _packed)[layer - 1](rest)
    return gzip.compress(tar, compresslevel=0, mtime=0)


def _patched(patches: bytes) -> bytes:
    """Return a valid tar with changed headers and right checksums. Each line is a header, an offset and new bytes."""
    tar = bytearray(gzip.decompress(_SMALL))
    headers = [at for at in range(0, len(tar), _BLOCK) if b"ustar" in tar[at : at + _BLOCK]]
    for patch in (each for each in patches.split(b"\n")[:8] if each[3:]):
        at = headers[patch[0] % len(headers)] + int.from_bytes(patch[1:3]) % _BLOCK
        tar[at : at + len(patch[3:19])] = patch[3:19]
    for at in headers:
        checksum = slice(at + 148, at + 156)
        tar[checksum] = b" " * 8
        tar[checksum] = b"%06o\0 " % sum(tar[at : at + _BLOCK])
    return bytes(tar)


def _packed(content: bytes) -> bytes:
    """Return a valid tar of any meta.json and state.bin, with their hashes."""
    meta, _, state = expand(content, 40_000).partition(_BETWEEN)
    files = {"meta.json": meta.replace(_SIZE, b"%d" % len(state)), "state.bin": state}
    files["SHA256SUMS"] = _sums(files)
    parts = []
    for name, body in files.items():
        entry = tarfile.TarInfo(name)
        entry.size = len(body)
        parts += [entry.tobuf(tarfile.USTAR_FORMAT), body, bytes(-len(body) % _BLOCK)]
    return b"".join(parts) + bytes(2 * _BLOCK)


def _sums(files: dict[str, bytes]) -> bytes:
    names = ("meta.json", "state.bin")
    return "".join(f"{hashlib.sha256(files[name]).hexdigest()}  {name}\n" for name in names).encode()


def _compare(file: bytes, meta: archive.Meta, state: bytes) -> None:
    files = _members(file)
    require_equal(sorted(files), ["SHA256SUMS", "meta.json", "state.bin"], "tarfile finds other files")
    require_equal(state, files["state.bin"], "tarfile reads another state.bin")
    listed = re.findall(r"([0-9a-f]{64}) [ *](?:\./)?(\S+)", decode(files["SHA256SUMS"]).lower())
    require_equal(sorted(listed), sorted(re.findall(r"(\S+)  (\S+)", _sums(files).decode())), "the hashes are wrong")
    with suppress(RecursionError):  # in an unknown member; the two decoders give up at different depths
        # Unknown members are skipped unread, as in Go: their text and the size of their numbers do not matter.
        described = json.loads(files["meta.json"].decode(errors="replace"), parse_int=lambda text: int(text[:4000]))
        found = [meta.version, meta.id, meta.index, meta.term, meta.size]
        require_equal(found, [described[key] for key in ("Version", "ID", "Index", "Term", "Size")], "json disagrees")
    require_equal((meta.version, meta.size), (archive.VERSION, len(state)), "meta.json does not fit")
    datetime.fromtimestamp(meta.saved_at or 0, UTC)


def _members(file: bytes) -> dict[str, bytes]:
    files = {}
    while file.startswith(b"\x1f\x8b"):
        file = gzip.decompress(file)
    with tarfile.open(fileobj=io.BytesIO(file + bytes(2 * _BLOCK)), mode="r:") as tar:
        for entry in tar:
            name = entry.name.rpartition("/")[2]
            if entry.isdir() or name.startswith("._") or name in (".DS_Store", "Thumbs.db", "desktop.ini"):
                continue
            require(entry.isreg() and name not in files, f"{entry.name} is repeated, or is not a plain file")
            files[name] = (tar.extractfile(entry) or io.BytesIO()).read()
    return files


def _repacked(files: dict[str, bytes], form: int) -> bytes:
    """Return a tar with a directory, names that need extended headers, and a file of macOS."""
    packed, folder = io.BytesIO(), tarfile.TarInfo("d" * 101)
    folder.type = tarfile.DIRTYPE
    with tarfile.open(fileobj=packed, mode="w", format=form, pax_headers={"comment": "x"}) as tar:
        tar.addfile(folder)
        for name, body in reversed({**files, "._meta.json": b"x"}.items()):
            entry = tarfile.TarInfo(f"{folder.name}/{name}")
            entry.size = len(body)
            tar.addfile(entry, io.BytesIO(body))
    return packed.getvalue()


def _joined_records(state: bytes) -> bytes:
    source, parts = io.BytesIO(state), []
    source.seek(20)  # behind the map with LastIndex
    while kind := source.read(2):
        digits = source.read(4)
        parts.append(source.read(int.from_bytes(digits)))
        require_equal(kind + digits, b"\x64\xdb" + len(parts[-1]).to_bytes(4), "a record is foreign or cut short")
    return b"".join(parts)


def _written(state: bytes) -> bytes:
    making = archive.Making([state[:9], state[9:]], index=31)
    while making.advance():
        pass
    servers, now = [archive.Server("n1", "127.0.0.1:8300")], datetime(2026, 1, 1, tzinfo=UTC)
    return b"".join(making.finish(term=2, servers=servers, seal=Sealed(b"seal"), now=now))


_SMALL = _written(b'["caserver-state",1,100]\n')
