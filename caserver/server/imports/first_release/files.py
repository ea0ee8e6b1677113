"""The data directory and the exports of release 8dec811. They have checksums, but no MACs.

journal  = magic (8) | record*
record   = length u32 | CRC-32 u32 | durable offset u64 | kind (1) | body
snapshot = magic (8) | length of the header u32 | header as JSON | state | SHA-256 of all before (32)
"""

from __future__ import annotations

import base64
import hashlib
import json
import struct
import zlib
from collections.abc import Iterator

from msgspec import Struct, convert

from caserver.errors import Corrupt
from caserver.server.imports.first_release.replay import replay
from caserver.server.raft.entries import COMMAND, FIRST_INDEX
from caserver.server.raft.storage.journal import Contents
from caserver.server.state.stored.model import CAState

_JOURNAL_MAGIC, _SNAPSHOT_MAGIC = b"CARAFT01", b"CASNAP01"
_RECORD = struct.Struct("<IIQc")
_CHECKED_FROM = 8  # length and checksum cover a record from this byte on
_DIGEST_BYTES = 32


class Server(Struct, frozen=True):
    """One stopped server, with the state after the last entry of its log, committed or not."""

    node: str
    members: tuple[str, ...]
    generation: str | None
    cluster_id: str | None
    voter: bool
    node_term: int = 0
    term: int = 0  # of the last entry
    index: int = 0
    state: CAState = CAState()


def is_former(document: bytes | None) -> bool:
    """Return whether a marker or an export has the format of release 8dec811."""
    try:
        return bool(json.loads(document or b"")["format"] == 1)
    except ValueError, KeyError, TypeError, RecursionError:
        return False


def read_export(content: bytes) -> Server:
    """Read an export; ValueError if it is damaged."""
    document = json.loads(content)
    if document.pop("sha256") != hashlib.sha256(json.dumps(document, sort_keys=True).encode()).hexdigest():
        raise ValueError("its checksum is wrong")
    _, _, state = _snapshot(base64.b64decode(document["snapshot"]))
    return convert(document | {"state": replay(state, ())}, Server)


def read_directory(marker: bytes, journal: bytes | None, snapshot: bytes | None) -> Server:
    """Read the files of a data directory; ValueError if they are damaged or do not belong together."""
    found = json.loads(marker)
    if found["importing"]:
        raise Corrupt("`caserver operator recover import` was interrupted here: repeat it with release 8dec811")
    if journal is None and (found["initialised"] or snapshot is not None):
        raise ValueError("raft.log is missing")
    log = Contents() if journal is None else _journal(journal)
    index, term, state = (FIRST_INDEX, 0, None) if snapshot is None else _snapshot(snapshot)
    later = _entries_after(log, index, term)
    if later:
        _, index, term = later[-1]
    if index < log.commit:
        raise ValueError(f"entry {log.commit} is committed, but raft.log ends with entry {index}")
    found["state"] = replay(state, _commands(later))
    found |= {"voter": found["initialised"], "node_term": max(log.term, term), "term": term, "index": index}
    return convert(found, Server)


def _commands(entries: list[tuple[bytes, int, int]]) -> Iterator[bytes]:
    """Yield the commands among the entries of a log."""
    return (content[1:] for content, _, _ in entries if content[:1] == COMMAND)


def _entries_after(log: Contents, index: int, term: int) -> list[tuple[bytes, int, int]]:
    """Return the entries that continue a snapshot, whose last entry has ``index`` and ``term``; ValueError if both disagree."""
    if log.entries and log.entries[0][1] > index:
        raise ValueError(f"raft.log starts at entry {log.entries[0][1]}, and no snapshot reaches it")
    term_in_log = next((each[2] for each in log.entries if each[1] == index), None)
    if term_in_log == term:
        return [each for each in log.entries if each[1] > index]
    if term_in_log is not None and log.commit >= index:
        raise ValueError(f"snapshot and raft.log contradict each other at entry {index}")
    return []  # a log without the last entry of the snapshot was about to be replaced by the leader's


def _snapshot(content: bytes) -> tuple[int, int, bytes]:
    """Return index and term of the last entry, and the state."""
    body, digest = content[:-_DIGEST_BYTES], content[-_DIGEST_BYTES:]
    if not body.startswith(_SNAPSHOT_MAGIC) or hashlib.sha256(body).digest() != digest:
        raise ValueError("the snapshot is damaged, or of another release")
    start = len(_SNAPSHOT_MAGIC) + 4
    end = start + int.from_bytes(body[len(_SNAPSHOT_MAGIC) : start], "big")
    _, index, term = json.loads(body[start:end])["last"]
    return index, term, body[end:]


def _journal(content: bytes) -> Contents:
    log = Contents()
    for kind, body in _records(content):
        index = int.from_bytes(body[:8], "little")
        if kind == b"E":
            if log.entries and index != log.entries[-1][1] + 1:
                raise ValueError(f"raft.log: entry {index} follows entry {log.entries[-1][1]}")
            log.entries.append((body[16:], index, int.from_bytes(body[8:16], "little")))
        elif kind == b"V":
            log.term = json.loads(body)["term"]
        elif kind == b"I":
            log.commit = max(log.commit, index)
        else:  # T removes the entries from an index on; C has no index and removes all
            log.entries = [each for each in log.entries if each[1] < index]
    return log


def _records(content: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield kind and body of each record, up to an unfinished last write."""
    offset = len(_JOURNAL_MAGIC)
    if not content.startswith(_JOURNAL_MAGIC) or _record(content, offset) is None:
        raise ValueError("raft.log is damaged, or of another release")
    while (record := _record(content, offset)) is not None:
        _, kind, body = record
        yield kind, body
        offset += _RECORD.size + len(body)
    behind = (_record(content, at) for at in range(offset, len(content)))
    if any(durable > offset for durable, _, _ in filter(None, behind)):
        raise ValueError(f"raft.log is damaged at byte {offset}, in a part that was already durable")


def _record(content: bytes, offset: int) -> tuple[int, bytes, bytes] | None:
    """Return the durable offset, kind and body of an intact record."""
    if offset + _RECORD.size > len(content):
        return None
    length, checksum, durable, kind = _RECORD.unpack_from(content, offset)
    start = offset + _CHECKED_FROM
    end = start + length
    if kind not in b"ETVCI" or durable > offset or not offset + _RECORD.size <= end <= len(content):
        return None
    return (durable, kind, content[offset + _RECORD.size : end]) if zlib.crc32(content[start:end]) == checksum else None
