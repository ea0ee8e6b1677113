"""Examples of any stored type, made from its declaration. A new member is filled without a change of the tests."""

from __future__ import annotations

from base64 import b64encode
from functools import cache
from itertools import count
from types import NoneType, UnionType
from typing import Any, Literal, Union, get_args, get_origin

from immutables import Map
from msgspec import Struct, UnsetType, structs

from caserver.server.state.machine.codec import encode_state
from caserver.server.state.stored.acl import ACLState, with_hosts, with_tokens
from caserver.server.state.stored.level_numbers import HIGHEST_LEVEL
from caserver.server.state.stored.model import CAState
from caserver.server.state.stored.sealed import Sealed

fields = cache(structs.fields)


class Examples:
    """Makes values in which every member is set, every collection has two items, and no text or number repeats."""

    def __init__(self, first=1, *, has=lambda _struct, _member: True):
        self._numbers = count(first)
        self._has = has  # other members keep their defaults
        self.secrets = {}  # every sealed value so far -> its path, such as "roots.sealed_key"; each has its own key ID

    def of(self, declared, path=""):
        origin, arguments = get_origin(declared), get_args(declared)
        if declared is Sealed:
            value = b"%08d sealed" % next(self._numbers)
            self.secrets[value] = path
            return value
        if hasattr(declared, "__supertype__"):
            return self.of(declared.__supertype__, path)
        if origin in {Union, UnionType}:
            return self.of(next(each for each in arguments if each not in {NoneType, UnsetType}), path)
        if origin is not None:
            return self._generic(origin, arguments, path)
        if declared is not Any and issubclass(declared, Struct):
            return self._struct(declared, path)
        number = next(self._numbers)
        return {bool: True, int: number, float: number / 2, bytes: b"b%d" % number}.get(declared, f"t{number}")

    def _generic(self, origin, arguments, path):
        if origin is Literal:
            return arguments[0]
        if origin is tuple:
            return tuple(self.of(each, path) for each in (arguments[:1] * 2 if arguments[-1] is ... else arguments))
        entries = {self.of(arguments[0], path): self.of(arguments[1], path) for _ in range(2)}
        return Map(entries) if origin is Map else entries

    def _struct(self, declared, path):
        if declared is CAState and path:
            return CAState()  # of a restore in progress
        members = (each for each in fields(declared) if self._has(declared, each.encode_name))
        made = declared(**{each.name: self.of(each.type, f"{path}.{each.name}".lstrip(".")) for each in members})
        if declared is not ACLState:
            return made
        empty = structs.replace(made, tokens=Map(), hosts=Map(), by_hash=Map(), next_expiry=None, derived=None)
        return with_hosts(with_tokens(empty, list(made.tokens.values())), list(made.hosts.values()))

    def state(self):
        """Return a state of the highest level. Its first root is active; the second one was rotated out."""
        state = self.of(CAState)
        active, former = (structs.replace(each, distrusted_at=None) for each in state.roots)
        return structs.replace(state, raised_to=HIGHEST_LEVEL, roots=(active, structs.replace(former, active=False)))

    def secrets_in(self, state):
        """Return those of ``secrets`` that are in the stored bytes of a state."""
        stored = b"".join(encode_state(state))
        return {value: path for value, path in self.secrets.items() if b64encode(value) in stored}
