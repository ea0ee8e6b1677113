"""Reads the lines of an audit trail from a file as logrotate or a copy has left it: compressed, or in another encoding."""

from __future__ import annotations

import codecs
import io
import zlib
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any

from caserver.common.text.text_files import Unreadable, open_binary

_HEAD = 512  # bytes that tell the kind of a file
_LAYERS_MAX = 3  # of compression
_LINE_MAX = 16 << 20  # characters; no release has written a longer line
_MODULES = {b"\x1f\x8b": "gzip", b"\xfd7zXZ\0": "lzma", b"\x5d\0\0": "lzma", b"BZh": "bz2"}
_PACKED = (  # offset, mark, kind, and the command that unpacks it
    (0, b"\x28\xb5\x2f\xfd", "compressed with zstd", "zstd -d"),
    (0, b"\x50\x2a\x4d\x18", "compressed with zstd", "zstd -d"),
    (0, b"\x04\x22\x4d\x18", "compressed with lz4", "lz4 -d"),
    (0, b"\x1f\x9d", "compressed with compress", "gzip -d"),
    (0, b"PK\x03\x04", "a zip archive", "unzip"),
    (0, b"7z\xbc\xaf", "a 7z archive", "7z x"),
    (257, b"ustar", "a tar archive or a snapshot", "tar xf"),
)
_WIDE = ("utf-32-le", "utf-32-be", "utf-16-le", "utf-16-be")  # UTF-32 first: its mark begins with that of UTF-16


def lines_of(path: Path) -> Iterator[bytes]:
    """Yield the lines as the server wrote them, with their line breaks; Unreadable. The content decides, not the name."""
    with ExitStack() as stack:
        file: Any = stack.enter_context(open_binary(path))
        faults: tuple[type[Exception], ...] = (OSError, EOFError, zlib.error)
        try:
            for _ in range(_LAYERS_MAX):
                if name := next((name for mark, name in _MODULES.items() if _head(file).startswith(mark)), None):
                    module = import_module(name)  # Python can be built without it
                    faults += (getattr(module, "LZMAError", OSError),)
                    file = stack.enter_context(module.open(file))
            yield from _lines(path, file)
        except Unreadable:
            raise
        except ImportError as exc:
            raise Unreadable(path, f"it is compressed, and this Python lacks {exc.name}", "unpack it first") from exc
        except faults as exc:
            raise Unreadable(path, f"it is damaged or incomplete: {exc}", "copy or compress it again") from exc


def _lines(path: Path, file: Any) -> Iterator[bytes]:
    head = _head(file)
    for offset, mark, kind, command in _PACKED:
        if head.startswith(mark, offset) and not head.startswith(b"{"):
            raise Unreadable(path, f"it is {kind}", f"unpack it with `{command}`, and give the files of the trail")
    wide = next((each for each in _WIDE if head.startswith(("\ufeff".encode(each), '{"'.encode(each)))), None)
    with io.TextIOWrapper(file, wide or "latin-1", errors="replace") as text:  # latin-1 keeps every byte
        for line in iter(partial(text.readline, _LINE_MAX), ""):
            yield line.encode("utf-8" if wide else "latin-1").removeprefix(codecs.BOM_UTF8)


def _head(file: Any) -> bytes:
    """Return the first bytes without taking them, because the file may be a pipe."""
    return bytes(file.peek(_HEAD)[:_HEAD])
