"""Lines of an audit trail, each connected to the line before it by a MAC.

A line is a JSON object. It begins with its sequence number and ends with its MAC: keyed BLAKE2b over the MAC of the previous
line and all bytes of this one up to ``,"mac":``. Every file, every start and every new key begin with ``trail opened``.
That line names the key and repeats the MAC of the previous line, which may be in another file.
"""

from __future__ import annotations

import contextlib
import json
import re
from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import NamedTuple

import msgspec

from caserver.server.audit.shortening import in_ascii, shortened
from caserver.server.keys.audit_keys import AuditKey

OPENED = "trail opened"
LINE_MAX = 1 << 10  # bytes of a line
CHANGE_MAX = 16 << 10  # the same for a change, which has old and new values
_SEAL = len('"seq":,,"mac":""\n') + 18 + 32  # bytes that ``sealed`` adds, at most
_LINE = re.compile(rb'(\{"seq":([0-9]{1,18}),.*),"mac":"([0-9a-f]{32})"\}')

_encode = msgspec.json.Encoder().encode


class End(NamedTuple):
    """The last line of a chain."""

    seq: int = 0
    mac: str = ""  # hex; empty before the first line


class Line(NamedTuple):
    """A line before its MAC is checked."""

    body: bytes  # input of the MAC
    end: End


def record(at: datetime, event: str, fields: Mapping[str, object]) -> bytes:
    """Return one event as JSON in ASCII, for ``sealed``. ``at`` is UTC; ``fields`` must not hold a secret.

    Values that would make the line too long are shortened.
    """
    time = at.isoformat(timespec="milliseconds").replace("+00:00", "Z")
    members = {"time": time, "event": event, **fields}
    room = (CHANGE_MAX if event == "change" else LINE_MAX) - _SEAL
    with contextlib.suppress(UnicodeEncodeError):
        if (line := _encode(members)).isascii() and len(line) <= room:
            return line
        members = json.loads(line)
    return in_ascii(shortened(members, room)).encode()  # ten times slower


def sealed(key: AuditKey, end: End, records: Iterable[bytes]) -> list[bytes]:
    """Return the lines that follow ``end``, each with its line break."""
    seq, mac = end
    lines = []
    for each in records:
        seq += 1
        body = b'{"seq":%d,%b' % (seq, each[1:-1])
        mac = key.mac(mac, body)
        lines.append(b'%b,"mac":"%b"}\n' % (body, mac.encode()))
    return lines


def parse(line: bytes) -> Line | None:
    """Parse a line without its line break; None if it does not belong to an audit trail."""
    found = _LINE.fullmatch(line)
    return None if found is None else Line(found[1], End(int(found[2]), found[3].decode()))
