"""Tells the kinds of our files apart by their outermost keys, also if a key is misspelt or the syntax is broken."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from enum import Enum

from msgspec import structs

from caserver.cli.apply import mesh
from caserver.cli.ca.connect_ca import TOP_LEVEL
from caserver.common.settings.document import Document
from caserver.common.text.fields import fold, nearest
from caserver.common.text.setting import keys_of
from caserver.host.signer import settings as signer
from caserver.host.workload.known_keys import AGENT_SETTINGS
from caserver.server.acl.policy_text import IN_RULES, RESOURCES
from caserver.server.config import consul_keys, known_keys
from caserver.server.state.stored.login import JWTConfig

_SERVICE = "service"
_KEYS_MAX = 200  # that are compared; no kind has more


class FileKind(Enum):
    """Of two kinds that know equally many keys of a file, the earlier one is chosen. A value continues "It is"."""

    SERVER = "a file of a server"
    WORKLOAD = "a file of a workload agent"
    MESH = "a file for `caserver apply`"
    SIGNER = "a file of the signer"
    RULES = "the rules of a policy"
    CA_CONFIG = "a configuration of the CA"
    AUTH_CONFIG = "the configuration of an auth method"


def _outermost(keys: Iterable[str]) -> frozenset[str]:
    return frozenset(fold(key.partition(".")[0]) for key in keys)


_KNOWN = {
    FileKind.SERVER: _outermost([*keys_of(known_keys.SETTINGS), *consul_keys.IGNORED[""]]) - {_SERVICE},
    FileKind.WORKLOAD: _outermost(keys_of(AGENT_SETTINGS)),
    FileKind.MESH: _outermost(kind.key for kind in mesh.KINDS),
    FileKind.SIGNER: _outermost(keys_of(signer.SETTINGS)),
    FileKind.RULES: _outermost(RESOURCES),
    FileKind.CA_CONFIG: _outermost(TOP_LEVEL),
    FileKind.AUTH_CONFIG: _outermost(each.name for each in structs.fields(JWTConfig)),
}
_ALL = frozenset[str]().union(*_KNOWN.values())
_IN_SERVICE = {FileKind.SIGNER: {"accounts"}, FileKind.RULES: IN_RULES}  # the mesh has that block, too


def kind_of(documents: Sequence[Document]) -> FileKind | None:
    """Return the kind that knows most keys of the files; None if no key resembles a known one."""
    given = list(dict.fromkeys(key for document in documents for key in _keys(document)))[:_KEYS_MAX]
    if mesh.OF_SERVERS.intersection(given):
        return FileKind.SERVER
    exact, meant = set(map(fold, given)), {nearest(key, _ALL) for key in given}
    by_values = {kind for document in documents for kind in _kinds_of_values(document)}
    kind = max(FileKind, key=lambda each: (len(_KNOWN[each] & exact), len(_KNOWN[each] & meant), each in by_values))
    return kind if _KNOWN[kind] & meant else None


def strangers(documents: Sequence[Document], kind: FileKind) -> Iterator[tuple[Document, FileKind]]:
    """Yield each file that has only keys of another kind, with that kind."""
    for document in documents:
        keys, other = set(map(fold, _keys(document))), kind_of([document])
        if other and keys <= _KNOWN[other] and not keys <= _KNOWN[kind]:
            yield document, other


def _kinds_of_values(document: Document) -> Iterator[FileKind]:
    """Yield the kinds to which the values of keys point that several kinds have."""
    if isinstance(document.values.get("acl"), str):  # a server has a block
        yield FileKind.RULES
    inner = list(dict.fromkeys(_inner_keys(_inner_values(document.values.get(_SERVICE)))))[:_KEYS_MAX]
    yield from (kind for kind, known in _IN_SERVICE.items() if inner and all(nearest(key, known) for key in inner))


def _keys(document: Document) -> Iterator[str]:
    """Yield the outermost keys. A server ignores Consul's `service` and `services`, which have no label."""
    for key in (*document.values, *document.apparent_keys):
        if key not in {_SERVICE, "services"}:
            yield key
        elif all(isinstance(member, dict | list) for member in _inner_values(document.values.get(key))):
            yield _SERVICE


def _tables(value: object) -> Iterator[dict[str, object]]:
    return (each for each in (value if isinstance(value, list) else [value]) if isinstance(each, dict))


def _inner_values(value: object) -> Iterator[object]:
    return (member for table in _tables(value) for member in table.values())


def _inner_keys(values: Iterable[object]) -> Iterator[str]:
    return (key for value in values for table in _tables(value) for key in table)
