"""The file in which a server keeps its ``holders.records``. ``record_keeper`` decides when it is written.

    file  = magic (8) | block* | zeros         the disk allocates space ahead
    block = length of the page u32 | tag | page

A page is a ``ReceiptPage`` in JSON, as servers send it. Its tag is a key ID and a MAC, which also covers the tag before it. Each block is
durable before the next one is written, so a crash can damage only the last one.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator

import msgspec

from caserver.server.keys.file_keys import MAC_BYTES, FileKeys, Unreadable
from caserver.server.keys.raft_keys import StorageKeys
from caserver.server.operations.receipts import ReceiptPage
from caserver.server.raft.ports import Disk
from caserver.server.raft.storage.file_names import HOLDERS_FILE
from caserver.server.state.stored.sealed import KEY_ID_BYTES

_MAGIC = b"CAHOLD01"
_HEAD = struct.Struct(f"<I{KEY_ID_BYTES + MAC_BYTES}s")
_SLACK = 1 << 20  # bytes that may be appended in addition to the size of the first block


class RecordFile:
    """Its methods block, and raise OSError if the disk fails. Calls must follow each other."""

    def __init__(self, disk: Disk, keys: StorageKeys) -> None:
        self._disk = disk
        self._keys = keys
        self._tag = _MAGIC  # of the last block
        self._room = 0  # bytes that may still be appended
        self._written_with = keys.for_file(HOLDERS_FILE)

    @property
    def key_id(self) -> str:
        """The ID of the cluster secret under which the file should be."""
        return self._keys.key_ids[0]

    @property
    def takes_more(self) -> bool:
        """Whether ``append`` is allowed. Otherwise the file is too long, has a former key, or may have a damaged end."""
        return self._room > 0 and self._written_with.current.key_id.hex() == self.key_id

    def read(self) -> list[ReceiptPage]:
        """Return the pages in their order; ValueError if the file cannot be trusted."""
        content = self._disk.read(HOLDERS_FILE)
        if content is None:
            return []
        if not content.startswith(_MAGIC):
            raise ValueError("it is damaged, or has the format of another release")
        pages = _authentic_pages(content, self._keys.for_file(HOLDERS_FILE))
        return [msgspec.json.decode(page, type=ReceiptPage) for page in pages]

    def replace(self, page: ReceiptPage) -> None:
        """Make a page the whole content."""
        self._tag = _MAGIC
        self._written_with = self._keys.for_file(HOLDERS_FILE)
        content = self._next_block(page, before=_MAGIC)
        self._disk.replace(HOLDERS_FILE, content)
        self._room = len(content) + _SLACK

    def append(self, page: ReceiptPage) -> None:
        """Add a page."""
        block = self._next_block(page)
        self._disk.append(HOLDERS_FILE, block)
        self._disk.datasync(HOLDERS_FILE)
        self._room -= len(block)

    def remove(self) -> None:
        """Remove the file. This must follow each failed write."""
        self._room = 0
        self._disk.replace(HOLDERS_FILE, None)

    def _next_block(self, page: ReceiptPage, *, before: bytes = b"") -> bytes:
        """Return ``before`` and the next block, with few copies: the first page has about 1 KB for each host."""
        covered = self._tag + msgspec.json.encode(page)
        encoded = memoryview(covered)[len(self._tag) :]
        self._tag = self._written_with.tag(covered)
        return b"".join((before, _HEAD.pack(len(encoded), self._tag), encoded))


def _authentic_pages(content: bytes, keys: FileKeys) -> Iterator[bytes]:
    """Yield the pages without an unfinished last one. The pages before any other damage would be outdated, so it is an error."""
    start = len(_MAGIC)
    former_tag = _MAGIC
    while start + _HEAD.size <= len(content):
        length, tag = _HEAD.unpack_from(content, start)
        page = content[start + _HEAD.size : start + _HEAD.size + length]
        if not _is_authentic(former_tag + page, tag, keys):
            break
        yield page
        former_tag = tag
        start += _HEAD.size + length
    if former_tag == _MAGIC:
        raise ValueError("it is damaged, or was written with another cluster_secret")
    if content.find(former_tag[:KEY_ID_BYTES], start + _HEAD.size) >= 0:  # the tag of a later block
        raise ValueError("it is damaged")


def _is_authentic(content: bytes, tag: bytes, keys: FileKeys) -> bool:
    try:
        return keys.is_authentic(content, tag)
    except Unreadable:
        return False
