"""Finds the sealed values in a state or command by its declared types, so that no list of them can be incomplete.

A type is searched once, at import. The result is one ``SealedPath`` for each declaration of ``Sealed`` within it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import cache
from types import UnionType
from typing import Any, Union, get_args, get_origin

from immutables import Map
from msgspec import Struct, UnsetType
from msgspec.structs import fields, replace

from caserver.server.state.stored.model import Restoring
from caserver.server.state.stored.sealed import Sealed

Owners = tuple[Any, ...]  # the structs and keys on the way to a value, the outermost first
Visit = Callable[[Any, Owners], Any]  # gets a value with its owners, and returns the replacement of the value

# A snapshot arrives in pieces, and its secrets are never resealed. ``Restoring.key_ids`` names their keys.
_NOT_SEARCHED = (Restoring, "state")


class _Field(Struct, frozen=True):
    """The step from a struct to one member. Other alternatives of a union, such as None, end the path."""

    owner: type[Struct]
    name: str

    def read(self, value: Any) -> Iterable[Any]:
        return (getattr(value, self.name),) if isinstance(value, self.owner) else ()

    def rewrite(self, value: Any, owners: Owners, visit: Visit) -> Any:
        if not isinstance(value, self.owner):
            return value
        return replace(value, **{self.name: visit(getattr(value, self.name), (*owners, value))})


class _Items(Struct, frozen=True):
    """The step from a tuple of any length to all its items."""

    def read(self, value: Any) -> Iterable[Any]:
        return value if isinstance(value, tuple) else ()

    def rewrite(self, value: Any, owners: Owners, visit: Visit) -> Any:
        return tuple(visit(each, owners) for each in value) if isinstance(value, tuple) else value


class _Position(Struct, frozen=True):
    """The step from a tuple of fixed length to one item. The items before it are its key."""

    number: int

    def read(self, value: Any) -> Iterable[Any]:
        return (value[self.number],) if isinstance(value, tuple) else ()

    def rewrite(self, value: Any, owners: Owners, visit: Visit) -> Any:
        if not isinstance(value, tuple):
            return value
        key, rest = value[: self.number], value[self.number + 1 :]
        return (*key, visit(value[self.number], (*owners, *key)), *rest)


class _MapValues(Struct, frozen=True):
    """The step from a ``Map`` to all its values."""

    def read(self, value: Any) -> Iterable[Any]:
        return value.values() if isinstance(value, Map) else ()

    def rewrite(self, value: Any, owners: Owners, visit: Visit) -> Any:
        if not isinstance(value, Map):
            return value
        return Map({key: visit(value[key], (*owners, key)) for key in sorted(value)})


_Steps = tuple[_Field | _Items | _Position | _MapValues, ...]


class SealedPath(Struct, frozen=True):
    """The way from a value to the sealed values of one declaration."""

    steps: _Steps

    def __str__(self) -> str:
        """The names of the members on the way, such as ``stored.secrets``; empty if there is no struct on the way."""
        return ".".join(step.name for step in self.steps if isinstance(step, _Field))

    def read(self, value: object) -> list[Sealed | UnsetType | None]:
        """Return the values at this path, also those that are None or UNSET. This runs for each command."""
        found: list[Any] = [value]
        for step in self.steps:
            outer, found = found, []
            for each in outer:
                found += step.read(each)
        return found

    def rewrite(self, value: object, visit: Callable[[Sealed, Owners], Sealed]) -> Any:
        """Return ``value`` with the result of ``visit`` in place of each sealed value at this path."""

        def descend(steps: _Steps, part: Any, owners: Owners) -> Any:
            if steps:
                return steps[0].rewrite(part, owners, lambda inner, above: descend(steps[1:], inner, above))
            return visit(Sealed(part), owners) if isinstance(part, bytes) else part

        return descend(self.steps, value, ())


@cache
def sealed_paths(declared: Any) -> tuple[SealedPath, ...]:
    """Return the paths to all sealed values in a type; TypeError if one is in a container that has no step here."""
    return tuple(map(SealedPath, _search(declared)))


def _search(declared: Any) -> Iterator[_Steps]:
    if declared is Sealed:
        yield ()
    for steps, part in _parts(declared):
        for path in sealed_paths(part):
            if steps is None:
                raise TypeError(f"the sealed values in {declared} cannot be resealed; use a struct, a tuple or a Map")
            yield (*steps, *path.steps)


def _parts(declared: Any) -> list[tuple[_Steps | None, Any]]:
    """Return the types directly within a type, each with the steps to it; None if no step leads there."""
    origin, arguments = get_origin(declared), get_args(declared)
    if origin in {Union, UnionType}:
        return [((), each) for each in arguments]
    if origin is tuple and arguments[-1] is ...:
        return [((_Items(),), arguments[0])]
    if origin is tuple:
        return [((_Position(number),), each) for number, each in enumerate(arguments)]
    if origin is Map:
        return [(None, arguments[0]), ((_MapValues(),), arguments[1])]
    if hasattr(declared, "__supertype__"):  # a NewType
        return [((), declared.__supertype__)]
    if isinstance(declared, type) and issubclass(declared, Struct):
        searched = (each for each in fields(declared) if (declared, each.name) != _NOT_SEARCHED)
        return [((_Field(declared, each.name),), each.type) for each in searched]
    return [(None, each) for each in arguments]
