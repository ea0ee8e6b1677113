"""Finds added, changed, missing and reordered lines of audit trails, also across rotated files.

``judge`` checks one file, ``gaps`` the transitions between the files of a server. Verification cannot notice lines that are
missing at the end: compare the last sequence number with the one that the server shows.
"""

from __future__ import annotations

import re
from codecs import BOM_UTF8
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from itertools import accumulate

from msgspec import Struct, field

from caserver.server.audit.chain import OPENED, End, Line, parse
from caserver.server.keys.audit_keys import AuditKey

_OPENED = re.compile(
    rb'.*?,"event":"'
    + OPENED.encode()
    + rb'","server":"(.*?)","key":"([0-9a-f]*)","after":"([0-9a-f]*)","torn":([0-9]{1,18})'
)
_TIME = re.compile(rb'\{"seq":[0-9]+,"time":"([^"]*)"')
_NO_BRACE = re.compile(rb'"(?>(?:[^"\\]|\\.)*)"?|[^"{}]+')  # braces in strings do not count
_NO_MAC = "it has no valid MAC: it was added or changed"


class Unchecked(Struct):
    """Lines of a file, by number, that name a missing key. Anybody can write such lines, so they never count as intact."""

    key_id: str
    first: int
    last: int


class Part(Struct):
    """One file of a trail."""

    name: str
    server: str = ""
    after: str = ""  # MAC of the line before the first one; empty at the start of a chain
    first: int = 0  # sequence number of the first line; 0 without lines
    end: End = field(default_factory=End)  # the last line
    # The line before it. The chain continues there if the disk became full just before the last line break.
    previous: End = field(default_factory=End)
    began: str = ""  # time of the first line
    ended: str = ""
    missing_key: str | None = None  # of the last line
    unchecked: list[Unchecked] = field(default_factory=list)
    faults: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)  # harmless, but an operator may want to know


def judge(name: str, lines: Iterable[bytes], keys: Mapping[str, AuditKey]) -> Part:
    """Check one file; ``lines`` have their line breaks, ``keys`` are the audit keys by key ID."""
    part = Part(name)
    torn = 0  # bytes since the last line with a MAC
    added = 0  # number of the first line among them that no failed write explains
    previous = 0  # number of the last line with a MAC
    for number, raw in enumerate(lines, 1):
        line = parse(raw.removeprefix(BOM_UTF8).rstrip(b"\r\n"))  # a copy may have passed through Windows
        if line is None:
            torn += len(raw)
            added = added or (0 if _is_torn(raw, part.end) else number)
            continue
        fault = _fault(part, line, torn, keys)
        if fault is not None:
            part.faults.append(f"line {number}: {fault}")
        elif added:
            part.faults.append(f"line {added}: {_NO_MAC}")
        _note_unchecked(part, number, since=previous)
        torn, added, previous = 0, 0, number
        time = _TIME.match(line.body)
        part.ended = "" if time is None else time[1].decode(errors="replace")
        part.began = part.began or part.ended
        part.first = part.first or line.end.seq
        part.end = line.end
    if not part.first:
        part.faults.append("it has no line of an audit trail")
    elif added:
        part.faults.append(f"line {added}: {_NO_MAC}")
    elif torn:
        part.notes.append(f"the last {torn} bytes are an incomplete line: the server is writing it, or was killed")
    return part


def _note_unchecked(part: Part, number: int, *, since: int) -> None:
    if part.missing_key is None:
        return
    if part.unchecked and (part.unchecked[-1].key_id, part.unchecked[-1].last) == (part.missing_key, since):
        part.unchecked[-1].last = number
    else:
        part.unchecked.append(Unchecked(part.missing_key, number, number))


def _is_torn(raw: bytes, end: End) -> bool:
    """Whether a failed write after ``end`` can have left this: the beginning of a line, or zeros after a power loss."""
    text = raw.removesuffix(b"\n").replace(b"\0", b"")
    heads = [b'{"seq":%d,' % seq for seq in (end.seq, end.seq + 1)] if end.seq else [b'{"seq":']
    depths = accumulate(1 if brace == ord("{") else -1 for brace in _NO_BRACE.sub(b"", text))
    return raw != b"\n" and any(head.startswith(text[: len(head)]) for head in heads) and all(depths)


def _fault(part: Part, line: Line, torn: int, keys: Mapping[str, AuditKey]) -> str | None:
    """Return the fault of a line; None if it follows the line before it."""
    before, torn_before = part.end, 0
    opened = _OPENED.match(line.body)
    if opened is not None:
        server, key_id, after = (opened[group].decode(errors="replace") for group in (1, 2, 3))
        torn_before = int(opened[4])
        if not part.first:
            part.server, part.after = server, after
            before = End(line.end.seq - 1, after)
        elif after == part.previous.mac and line.end != part.end:
            before, torn_before = part.previous, torn
        elif not after:
            part.notes.append(f"a new chain of {server} begins after sequence number {before.seq}")
            before = End()
        part.missing_key = None if key_id in keys else key_id
    elif not part.first:
        return "the beginning of the file is missing"
    part.previous = before
    if torn != torn_before:
        return f"the {torn} bytes before it are no lines of an audit trail"
    if line.end.seq != before.seq + 1:
        return (
            f"it has the sequence number {line.end.seq} instead of {before.seq + 1}: lines are missing, repeated or in "
            "another order"
        )
    is_valid = any(key.mac(before.mac, line.body) == line.end.mac for key in keys.values())
    return None if is_valid or part.missing_key is not None else f"it was changed (sequence number {line.end.seq})"


def gaps(parts: Sequence[Part]) -> tuple[list[str], list[str]]:
    """Return faults and notes about lines that are missing between files; their order does not matter."""
    faults, notes = [], []
    ends = {part.end.mac for part in parts} | {part.previous.mac for part in parts if part.previous.mac != part.after}
    heads: dict[str, list[Part]] = defaultdict(list)
    for part in sorted(parts, key=lambda each: (each.began, each.first)):
        if part.first and part.after not in ends:
            heads[part.server].append(part)
    for oldest, *others in heads.values():
        if oldest.after:
            notes.append(f"{oldest.name}: lines before sequence number {oldest.first} are in older files")
        for part in others:
            if part.after:
                faults.append(f"{part.name}: the lines just before sequence number {part.first} are missing")
            else:
                notes.append(f"{part.name}: a new chain begins; the server did not find its previous file")
    return faults, notes


def last_lines(parts: Sequence[Part]) -> dict[str, Part]:
    """Return the file with the last line of each server."""
    return {part.server: part for part in sorted(parts, key=lambda each: (each.ended, each.end.seq)) if part.first}
