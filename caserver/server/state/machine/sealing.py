"""The sealed values of states and commands, for changing the sealing key and for erasing secrets.

The declared types say where the values are (``sealed_paths``). The rows in ``members`` give each value of the state a
name and a purpose. A name gets another secret only together with a new ``roots_index``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import get_args

from msgspec import Struct
from msgspec.structs import fields, replace

from caserver.errors import Corrupt
from caserver.server.state.machine.codec import decode_command
from caserver.server.state.machine.members import MEMBERS, SealedName
from caserver.server.state.machine.rows import require_rows
from caserver.server.state.machine.sealed_paths import Owners, SealedPath, sealed_paths
from caserver.server.state.stored.commands import Command, RestoreChunk
from caserver.server.state.stored.model import CAState
from caserver.server.state.stored.sealed import Sealed, sealed_key_id


class _Place(Struct, frozen=True):
    """One declaration of ``Sealed`` in the state."""

    member: str
    path: SealedPath  # within the member
    naming: SealedName

    def rewrite(self, state: CAState, visit: Callable[[str, Sealed], Sealed]) -> object:
        """Return the member with the result of ``visit`` in place of each value; ``visit`` also gets its name."""

        def named(value: Sealed, owners: Owners) -> Sealed:
            name = self.naming.name(*owners)
            return value if name is None else visit(name, value)

        return self.path.rewrite(getattr(state, self.member), named)


def _places() -> Iterator[_Place]:
    """Yield all places in the state; TypeError if the row of a member does not name one."""
    for member in fields(CAState):
        paths, names = sealed_paths(member.type), MEMBERS[member.name].sealed
        require_rows(f"MEMBERS[{member.name!r}].sealed", declared=map(str, paths), rows=names)
        for path in paths:
            yield _Place(member.name, path, names[str(path)])


_PLACES = tuple(_places())
_PURPOSES = {place.naming.kind: place.naming.purpose for place in _PLACES}
_COMMAND_PATHS = {command: sealed_paths(command) for command in get_args(Command)}
# Two places of one kind would share a purpose.
require_rows("the kinds of sealed values", declared=_PURPOSES, rows=(place.naming.kind for place in _PLACES))


def sealed_values(state: CAState) -> dict[str, Sealed]:
    """Return every sealed value of the state by its name."""
    found: dict[str, Sealed] = {}

    def note(name: str, value: Sealed) -> Sealed:
        found[name] = value
        return value

    for place in _PLACES:
        place.rewrite(state, note)
    return found


def with_sealed_values(state: CAState, values: Mapping[str, Sealed]) -> CAState:
    """Return the state with the named values replaced; unknown names are ignored."""
    for place in _PLACES:
        state = replace(state, **{place.member: place.rewrite(state, values.get)})
    return state


def purpose_of(name: str) -> str:
    """Return the purpose that opens the value with this name; Corrupt if this release knows no such value."""
    kind, _, rest = name.partition("/")
    if kind not in _PURPOSES:
        raise Corrupt(f"the state holds a secret {name[:64]!r}, which this release does not know")
    return _PURPOSES[kind](rest)


def erases(before: CAState, after: CAState) -> bool:
    """Return whether ``after`` lacks a sealed value of ``before``.

    The log must then be compacted. Otherwise an erased key would stay on the disk of every server.
    """
    if before.restoring is not None and after.restoring is None:
        return True  # the log holds the pieces of another state and, after a commit, the secrets that it replaced
    for place in _PLACES:  # this runs for each command, and most commands change no secret
        old, new = getattr(before, place.member), getattr(after, place.member)
        if old is not new and place.path.read(old) != place.path.read(new):
            return not set(sealed_values(before).values()) <= set(sealed_values(after).values())
    return False


def keys_in_state(state: CAState) -> frozenset[str]:
    """Return the IDs of the keys that sealed a value of the state."""
    received = () if state.restoring is None else state.restoring.key_ids
    return frozenset((*received, *(sealed_key_id(value) for value in sealed_values(state).values())))


def keys_in_command(command: bytes) -> frozenset[str]:
    """Return the IDs of the keys that sealed a value of an encoded command; Corrupt if it cannot be read."""
    decoded = decode_command(command)
    if isinstance(decoded, RestoreChunk):  # the piece may begin or end within a value
        return frozenset(decoded.key_ids)
    values = (value for path in _COMMAND_PATHS[type(decoded)] for value in path.read(decoded))
    return frozenset(sealed_key_id(value) for value in values if value)  # a key in a device has an empty value
