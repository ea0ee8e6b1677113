"""Reads the rules of a policy, HCL or JSON, as Consul does. Pure functions.

Resources that only Consul has are accepted and ignored. A rule is refused if Consul accepts it, but does not do what it says:
a misspelt one would protect nothing, and any other reading could grant more than Consul did.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from caserver.common.settings.document import parse_policy
from caserver.common.text.fields import nearest
from caserver.errors import InvalidRequest
from caserver.server.state.stored.acl import DENY, LIST, READ, WRITE, Grant

RULES_MAX = 64 * 1024  # characters of one policy's rules
FAULTS_MAX = 20  # in one message
_SHOWN_MAX = 256  # characters of a name or value in a message
_FAILED = "Failed to parse ACL rules: "
_ACCESS = (READ, WRITE, DENY)
_UNNAMED = frozenset({"acl", "operator", "keyring", "mesh", "peering"})
_NAMED = frozenset({"agent", "event", "identity", "key", "node", "query", "service", "session"})
_SCOPES = frozenset({"namespace", "partition"})  # of Consul Enterprise; the free edition skips their blocks
_PREFIX = "_prefix"
RESOURCES = _UNNAMED | {name + ending for name in _NAMED | _SCOPES for ending in ("", _PREFIX)}
_SUPPORTED = frozenset({"acl", "operator", "agent", "node", "service"})
IN_RULES = {"policy", "intentions", "sentinel"}

_Table = Mapping[str, list[Any]]  # key -> each value that it was given


class Reading(Struct, frozen=True):
    """The meaning of the rules of one policy."""

    grants: tuple[Grant, ...]  # sorted
    # Consul reads "Write" as "write", but lets any "read" for the same name win over it. These are such reads.
    overruling: frozenset[Grant] = frozenset()


def parse_rules(text: str) -> tuple[Grant, ...]:
    """Return the grants of ``read_rules``."""
    return read_rules(text).grants


def read_rules(text: str) -> Reading:
    """Read rules. InvalidRequest has a line for each fault, with Consul's text."""
    if not text.strip():
        return Reading(())
    if len(text) > RULES_MAX:
        raise InvalidRequest(f"{_FAILED}they have more than {RULES_MAX} characters; split the policy")
    document = parse_policy("rules", text)
    if document.faults:
        raise InvalidRequest(_FAILED + "\n".join(map(str, document.faults)))
    reader = _Reader()
    for key, values in _folded(document.values).items():
        if len(reader.faults) <= FAULTS_MAX:  # the search for a similar key is slow
            reader.read(key, values)
    overruling = frozenset(replace(each, access=READ) for each in reader.grants - reader.exact if each.access == WRITE)
    faults = reader.faults + [_FAILED + overruled(each) for each in sorted(overruling & reader.grants)]
    if faults:
        more = ["and more faults"] if len(faults) > FAULTS_MAX else []
        raise InvalidRequest("\n".join(faults[:FAULTS_MAX] + more))
    return Reading(tuple(sorted(reader.grants)), overruling)


def overruled(read: Grant) -> str:
    """Return the problem and the remedy for a grant of ``Reading.overruling``."""
    rule = f"{read.resource}{_PREFIX * read.prefix} {_quoted(read.name)}"
    return f'{rule} has "read", which Consul prefers to its "write" with capitals; use lower case'


class _Reader:
    def __init__(self) -> None:
        self.grants: set[Grant] = set()
        self.exact: set[Grant] = set()  # those whose access is written in lower case
        self.faults: list[str] = []

    def read(self, key: str, values: list[Any]) -> None:
        """Read all statements with one key."""
        if key not in RESOURCES:
            near = nearest(key, RESOURCES)
            hint = f'did you mean "{near}"?' if near else "known are " + ", ".join(sorted(RESOURCES))
            self.faults.append(f"{_FAILED}{_quoted(key)} is not a resource; {hint}")
        elif key in _UNNAMED:
            self._unnamed(key, self._single(key, values))
        elif key.removesuffix(_PREFIX) in _SCOPES:
            if _denies(values):
                problem = f'caserver has no {key.removesuffix(_PREFIX)}s, so a "deny" in {key} would protect nothing'
                self.faults.append(f"{_FAILED}{problem}; move it out of the block, or delete it")
        else:
            for names in self._tables(values, f'"{key}" expects names: {key} "web" {{ policy = "read" }}'):
                for name, bodies in names.items():
                    for body in self._tables(bodies, f'{key} {_quoted(name)} expects {{ policy = "read" }}'):
                        self._named(key, name, _folded(body))

    def _unnamed(self, key: str, access: object) -> None:
        if access in (None, ""):
            return
        if not _is_one_of(access, _ACCESS):
            self.faults.append(f"Invalid {key} policy: {_quoted(access)}; use read, write or deny")
        elif key in _SUPPORTED and access not in _ACCESS:
            self.faults.append(f"Invalid {key} policy: {_quoted(access)} has no effect in Consul; use lower case")
        else:
            self._grant(key, str(access), "")

    def _named(self, key: str, name: str, rule: _Table) -> None:
        shown = _quoted(name)
        for member in sorted(rule.keys() - IN_RULES):
            self.faults.append(f"{_FAILED}{key} {shown} has an unknown member {_quoted(member)}; use policy")
        access = self._single(f"the policy of {key} {shown}", rule.get("policy", [None]))
        allowed = (*_ACCESS, LIST) if key.removesuffix(_PREFIX) == "key" else _ACCESS
        if _is_one_of(access, allowed):
            self._grant(key, str(access), name)
        elif access is not None or rule.keys() <= IN_RULES:  # otherwise the unknown member is the cause
            self.faults.append(f"Invalid {key} policy: {_quoted(access)} for {shown}; use {', '.join(allowed)}")
        for each in rule.get("intentions", ()):
            if each is not None and not _is_one_of(each, ("", *_ACCESS)):
                problem = f"Invalid {key} intentions policy: {_quoted(each)} for {shown}"
                self.faults.append(f"{problem}; use {', '.join(_ACCESS)}")

    def _grant(self, key: str, access: str, name: str) -> None:
        grant = Grant(key.removesuffix(_PREFIX), access.lower(), name, prefix=key.endswith(_PREFIX))
        if grant.resource in _SUPPORTED:
            self.grants.add(grant)
            if access == grant.access:
                self.exact.add(grant)

    def _single(self, what: str, values: list[Any]) -> object:
        """Return the value of a key. Of different ones, Consul 1.8 takes the last, even after a deny."""
        if len(set(map(_quoted, values))) > 1:
            self.faults.append(f"{_FAILED}{what} is given twice, with different values; keep one of them")
        return values[-1]

    def _tables(self, values: list[Any], problem: str) -> Iterator[_Table]:
        """Yield the tables among ``values``; in JSON, several rules can be a list of objects."""
        for value in values:
            for each in value if isinstance(value, list) else [value]:
                if isinstance(each, Mapping):
                    yield each
                else:
                    self.faults.append(_FAILED + problem)


def _folded(table: Mapping[str, Any]) -> _Table:
    """Return a table with its keys in lower case."""
    found: dict[str, list[Any]] = {}
    for key, values in table.items():
        found.setdefault(key.lower(), []).extend(values)
    return found


def _is_one_of(value: object, allowed: Iterable[str]) -> bool:
    return isinstance(value, str) and value.lower() in allowed


def _denies(block: object) -> bool:
    """Return whether a block denies one of our resources, at any depth."""
    pending = [(block, False)]
    while pending:
        value, is_ours = pending.pop()
        if isinstance(value, Mapping):
            pending += [
                (each, is_ours or key.removesuffix(_PREFIX) in _SUPPORTED)
                for key, each in _folded(value).items()
                if key != "intentions"
            ]
        elif isinstance(value, list):
            pending += [(each, is_ours) for each in value]
        elif is_ours and _is_one_of(value, [DENY]):
            return True
    return False


def _quoted(value: object) -> str:
    if isinstance(value, str):
        return json.dumps(value[:_SHOWN_MAX])
    return json.dumps(value) if isinstance(value, int | float | bool) or value is None else type(value).__name__
