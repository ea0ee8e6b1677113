"""Tells the kinds of our files apart by their outermost keys, also if a key is misspelt or the syntax is broken."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from enum import Enum, auto

from caserver.cli.apply import mesh
from caserver.common.settings.document import Document
from caserver.common.text.fields import fold, nearest
from caserver.common.text.setting import keys_of
from caserver.host.signer import settings as signer
from caserver.host.workload.known_keys import AGENT_SETTINGS
from caserver.server.config import consul_keys, known_keys

_SERVICE = "service"
_KEYS_MAX = 200  # that are compared; no kind has more


class FileKind(Enum):
    """Of two kinds that know equally many keys of a file, the earlier one is chosen."""

    SERVER = auto()
    WORKLOAD = auto()
    MESH = auto()
    SIGNER = auto()


def _outermost(keys: Iterable[str]) -> frozenset[str]:
    return frozenset(fold(key.partition(".")[0]) for key in keys)


_KNOWN = {
    FileKind.SERVER: _outermost([*keys_of(known_keys.SETTINGS), *consul_keys.IGNORED[""]]) - {_SERVICE},
    FileKind.WORKLOAD: _outermost(keys_of(AGENT_SETTINGS)),
    FileKind.MESH: _outermost(kind.key for kind in mesh.KINDS),
    FileKind.SIGNER: _outermost(keys_of(signer.SETTINGS)),
}
_ALL = frozenset[str]().union(*_KNOWN.values())


def kind_of(paths: Sequence[str]) -> FileKind | None:
    """Return the kind that knows most keys of the files; None if no key resembles a known one."""
    given = list(dict.fromkeys(key for document in mesh.documents(paths) for key in _keys(document)))[:_KEYS_MAX]
    if mesh.OF_SERVERS.intersection(given):
        return FileKind.SERVER
    exact, meant = set(map(fold, given)), {nearest(key, _ALL) for key in given}
    kind = max(FileKind, key=lambda each: (len(_KNOWN[each] & exact), len(_KNOWN[each] & meant)))
    return kind if _KNOWN[kind] & meant else None


def _keys(document: Document) -> Iterator[str]:
    """Yield the outermost keys. A server ignores Consul's `service` and `services`, which have no label."""
    for key in (*document.values, *document.apparent_keys):
        if key not in {_SERVICE, "services"}:
            yield key
        elif _has_labels(document.values.get(key)):
            yield _SERVICE


def _has_labels(value: object) -> bool:
    tables = value if isinstance(value, list) else [value]
    members = (member for table in tables if isinstance(table, dict) for member in table.values())
    return all(isinstance(member, dict | list) for member in members)
