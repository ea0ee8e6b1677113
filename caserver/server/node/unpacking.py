"""Finds the files in a snapshot as operators bring it: saved, decompressed, or packed again by any tar.

Nothing is extracted, and each size is checked before it is read. A form that is not read is named, with the way back.
"""

from __future__ import annotations

import gzip
import os
import re
import shlex
import tarfile
import zlib
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO, cast

from caserver.common.text.text_files import decode, open_binary
from caserver.errors import InvalidArchive

BLOCK = 512  # bytes of tar
META, STATE, SUMS = NAMES = "meta.json", "state.bin", "SHA256SUMS"
SMALL_MAX = 64 << 10  # bytes of any entry but state.bin
_ENTRIES_MAX = 64  # with directories and extended headers
_PADDING_MAX = 4 << 20  # bytes; tar fills its last record, which usually has 10 KiB
_GZIP = b"\x1f\x8b"
# Compressed data hardly shrinks again. Without a limit, a second layer would multiply the work that a file can cause.
_SECOND_RATIO, _SECOND_FREE = 2, 1 << 20
_OF_DESKTOPS = re.compile(r"\._.*|\.DS_Store|Thumbs\.db|desktop\.ini", re.DOTALL)
_EXTENDED = (tarfile.XHDTYPE, tarfile.XGLTYPE, tarfile.GNUTYPE_LONGNAME)
_PAX_RECORD = re.compile(rb"([1-9][0-9]{0,5}) ([^=\n]+)=")
_PACK = f"`tar -czf backup.snap {' '.join(NAMES)}`"
_REPACK = f"unpack it with `tar -xf FILE`, and pack only these: {_PACK}"
_UNPACKED = f"the file is only one part of an unpacked snapshot; pack all three: {_PACK}"
_SAVE = "save backups with `caserver backup` or `curl --fail -o backup.snap`"
_FORMS = (  # by their first bytes
    (rb"\xfd7zXZ\0", "the file is compressed with xz; undo that with `xz -dc FILE > backup.snap`"),
    (rb"BZh[1-9]", "the file is compressed with bzip2; undo that with `bzip2 -dc FILE > backup.snap`"),
    (rb"\x28\xb5\x2f\xfd", "the file is compressed with zstd; undo that with `zstd -dc FILE > backup.snap`"),
    (rb"\x04\x22\x4d\x18", "the file is compressed with lz4; undo that with `lz4 -dc FILE > backup.snap`"),
    (rb"PK\x03\x04", f"the file is a zip archive; run `unzip FILE`, and give the snapshot in it, or pack its parts: {_PACK}"),
    (rb"7z\xbc\xaf", f"the file is a 7z archive; run `7z x FILE`, and give the snapshot in it, or pack its parts: {_PACK}"),
    (rb"age-encryption\.org/|-----BEGIN (AGE|PGP) |Salted__", "the file is encrypted; decrypt it first"),
    (rb"H4sI", "the file is encoded as base64; undo that with `base64 -di FILE > backup.snap`"),
    (rb"HTTP/[0-9]", f"the file begins with HTTP headers, as from `curl -i`; remove them, and {_SAVE}"),
    (rb'\x81\xa9LastIndex|\{\s*"Version":|[0-9a-f]{64}  (meta\.json|state\.bin)', _UNPACKED),
)  # fmt: skip


def open_snapshot(path: Path) -> BinaryIO:
    """Open the file that an operator names; Unreadable, or InvalidArchive for an unpacked snapshot."""
    try:
        return open_binary(path)
    except OSError:
        if not os.path.lexists(path / STATE):
            raise
    command = f"tar -czf backup.snap -C {shlex.quote(str(path))} {' '.join(NAMES)}"
    raise InvalidArchive(f"this is a directory with an unpacked snapshot; pack it again: `{command}`")


class _Layer:
    """The file itself, or what one gzip yields. Its first block can be looked at."""

    def __init__(self, read: Callable[[int], bytes]) -> None:
        self._read = read
        self.count = 0  # bytes that were read
        self.head = self._unread = read(BLOCK)

    def read(self, count: int) -> bytes:
        first, self._unread = self._unread[:count], self._unread[count:]
        found = b"".join((first, self._read(count - len(first))))  # unlike ``+``, it lets other threads run
        self.count += len(found)
        return found


class _NoGzip(InvalidArchive):
    """Other data follows a gzip member."""


def _decompressed(read: Callable[[int], bytes]) -> _Layer:
    plain = gzip.GzipFile(fileobj=_Layer(read), mode="rb")  # type: ignore[call-overload]

    def read_plain(count: int) -> bytes:
        try:
            return cast("bytes", plain.read(count))
        except EOFError as exc:
            raise cut_short() from exc
        except (gzip.BadGzipFile, zlib.error) as exc:
            if str(exc).startswith("Not a gzipped file"):  # its text quotes the file
                raise damaged("it cannot be decompressed", _NoGzip) from exc
            raise damaged(f"it cannot be decompressed ({exc})") from exc

    return _Layer(read_plain)


class Tar:
    """The tar archive in a file, below up to two layers of gzip. It is read once, from its beginning."""

    def __init__(self, source: BinaryIO) -> None:
        """InvalidArchive names the form of any other file."""
        self._file = self._plain = _Layer(source.read)
        for read in (self._file.read, self._read_inner):
            if self._plain.head.startswith(_GZIP):
                self._inner = self._plain
                self._plain = _decompressed(read)
        if self._plain.head[257:262] != b"ustar" and _header(self._plain.head) is None:
            raise _other_form(self._plain.head)

    def take(self, count: int) -> bytes:
        """Read exactly ``count`` bytes."""
        found = self._plain.read(count)
        if len(found) < count:
            raise cut_short()
        return found

    def files(self) -> Iterator[tuple[str, int]]:
        """Yield name and size of each file of the snapshot, in any folder. The caller must ``take`` all its bytes."""
        extended: dict[str, str] = {}
        for _ in range(_ENTRIES_MAX):
            if (entry := self._next_header()) is None:
                if extended:
                    raise _invalid_header()
                return
            if entry.type in _EXTENDED:
                more = _extension(entry, self._small(entry))
                if more.keys() & extended.keys():
                    raise _invalid_header()
                extended |= more
                continue
            if name := _own_name(entry, extended):
                yield name, entry.size
                self.take(-entry.size % BLOCK)
            else:
                self._small(entry)
            extended = {}
        raise InvalidArchive(f"the file has more than {_ENTRIES_MAX} entries; a snapshot has three: {_REPACK}")

    def require_end(self) -> None:
        """Check that only padding follows the files, which must have been verified."""
        with suppress(_NoGzip):
            for _ in range(_PADDING_MAX // SMALL_MAX):
                if not (rest := self._plain.read(SMALL_MAX)):
                    return
                if rest.count(0) < len(rest):
                    break
        raise InvalidArchive(
            "the file begins with a whole snapshot, but other data follows its end, such as a second one from `>>`; "
            f"to use the first, {_REPACK}"
        )

    def _read_inner(self, count: int) -> bytes:
        if self._inner.count > _SECOND_FREE + _SECOND_RATIO * self._file.count:
            raise _too_deep()
        return self._inner.read(count)

    def _next_header(self) -> tarfile.TarInfo | None:
        block = self._plain.read(BLOCK)
        if not any(block):
            return None
        if (entry := _header(block)) is None:
            raise cut_short() if len(block) < BLOCK else _invalid_header()
        return entry

    def _small(self, entry: tarfile.TarInfo) -> bytes:
        if entry.size > SMALL_MAX:
            raise _foreign(entry.name)
        return self.take(entry.size + -entry.size % BLOCK)[: entry.size]


def _header(block: bytes) -> tarfile.TarInfo | None:
    try:
        entry = tarfile.TarInfo.frombuf(block, "utf-8", "replace")
    except tarfile.HeaderError, ValueError:
        return None
    return entry if entry.size >= 0 else None


def _extension(entry: tarfile.TarInfo, content: bytes) -> dict[str, str]:
    """Return what a header of pax or GNU says about name and content of the next file."""
    if entry.type == tarfile.GNUTYPE_LONGNAME:
        return {"path": content.partition(b"\0")[0].decode(errors="replace")}
    found, at = {"pax": ""}, 0  # the key keeps a second such header from passing
    while at < len(content):
        record = _PAX_RECORD.match(content, at)
        at += int(record[1]) if record else 0
        if record is None or at <= record.end() or content[at - 1 : at] != b"\n":
            raise _invalid_header()
        key = "sparse" if record[2].startswith(b"GNU.sparse.") else record[2].decode(errors="replace")
        if key in ("path", "size", "sparse"):
            found[key] = content[record.end() : at - 1].decode(errors="replace")
    if entry.type == tarfile.XGLTYPE:
        if len(found) > 1:
            raise _foreign(entry.name)
        return {}
    return found


def _own_name(entry: tarfile.TarInfo, extended: Mapping[str, str]) -> str | None:
    """Return which file of the snapshot an entry is; None for a directory, and for what desktops add."""
    path, size = extended.get("path", entry.name), str(entry.size)
    *folders, name = path.split("/")
    if "sparse" in extended or extended.get("size", size) != size or ".." in folders:
        raise _foreign(path)
    if entry.isdir() and not entry.size:
        return None
    if entry.type not in (tarfile.REGTYPE, tarfile.AREGTYPE) or not (name in NAMES or _OF_DESKTOPS.fullmatch(name)):
        raise _foreign(path)
    return name if name in NAMES else None


def _other_form(head: bytes) -> InvalidArchive:
    """Say what a file is, by its first block. It may hold a secret, so nothing is quoted."""
    text = decode(head)
    if not head or _GZIP.startswith(head):
        return cut_short()
    if head.startswith(_GZIP):
        return _too_deep()
    if re.match("\x1f.\x08", text):  # the second byte of gzip has become a letter
        return InvalidArchive(
            "the file was saved as text, as by `>` in Windows PowerShell. That changes the bytes of every backup that is "
            f"saved this way; {_SAVE}"
        )
    for pattern, form in _FORMS:
        if re.match(pattern, head) or re.match(pattern, text.encode()):
            return InvalidArchive(form)
    if "".join(text[:-1].split()).isprintable() and "\ufffd" not in text[:-1]:
        return InvalidArchive(f"the file is not a snapshot but text, perhaps the message of a command; {_SAVE}")
    return InvalidArchive(
        "the file is not a snapshot: it begins like neither gzip nor tar; check the name, and undo any encryption"
    )


def _foreign(name: str) -> InvalidArchive:
    remedy = "unpack it with `tar -xf FILE`, and give that file" if name.endswith(".snap") else _REPACK
    return InvalidArchive(
        f"the file contains {name[-100:]!r}; a snapshot contains only the plain files {', '.join(NAMES)}: {remedy}"
    )


def _too_deep() -> InvalidArchive:
    return InvalidArchive("the file is compressed several times; undo the last one with `gunzip < FILE > backup.snap`")


def _invalid_header() -> InvalidArchive:
    return damaged("a tar header is invalid")


def damaged(reason: str, kind: type[InvalidArchive] = InvalidArchive) -> InvalidArchive:
    """Return the error for a snapshot whose bytes have changed."""
    return kind(f"the snapshot is damaged: {reason}; use another one")


def cut_short() -> InvalidArchive:
    """Return the error for a snapshot that ends too early."""
    return InvalidArchive("the snapshot is cut short: it was not saved or copied completely; use another one")
