"""The stored form of commands and states: JSON that msgspec derives from their declarations.

A command is its version, its name and its members. A state is a sequence of lines, so that it can be written and read
in steps of a few milliseconds. Equal values have equal bytes on every server. Bytes that cannot be read raise
``Corrupt``.

Each cluster level has a version of its own. So a release that meets data of a later level reports the version, not damage.
"""

from __future__ import annotations

import gc
from collections.abc import Callable, Generator, Iterable, Iterator
from heapq import merge
from io import BytesIO
from itertools import islice
from sys import intern
from typing import Any, get_args

from immutables import Map
from msgspec import UNSET, DecodeError, Raw, convert
from msgspec.json import Decoder, Encoder
from msgspec.structs import astuple, replace

from caserver.errors import Corrupt
from caserver.server.state.machine.collector import hide
from caserver.server.state.machine.ledger import with_batches
from caserver.server.state.stored.acl import Policy, Token, with_hosts, with_tokens
from caserver.server.state.stored.commands import Command, RaiseLevel
from caserver.server.state.stored.level_numbers import FIRST_LEVEL, HIGHEST_LEVEL, HOLDERS_LEVEL
from caserver.server.state.stored.login import Host
from caserver.server.state.stored.model import (
    CAState,
    Configuration,
    HeldBatch,
    Index,
    LeafBatch,
    Ledger,
    LedgerHour,
    Restoring,
    RootID,
)
from caserver.server.state.stored.value import Value

Keep = Callable[[Token | Host], bool] | None  # selects the tokens and hosts of a decoded state; None: all

_COMMAND_BASE, _STATE_BASE = 5, 6  # a version is its base plus the level
_VERSION_DIGITS = 4  # at most
_ITEMS_PER_LINE = 1000  # about a millisecond of work
_SHORT_LINE = 1 << 20  # bytes
_OTHER_VERSION = "run the caserver version that wrote it"


class Line(Value, frozen=True, array_like=True, tag=True):
    """One line of an encoded state."""


class Format(Line, frozen=True, tag="caserver-state", forbid_unknown_fields=False):
    """The first line. Other versions may add members: only the version must be readable."""

    version: int


class Policies(Line, frozen=True):
    """Some of the policies."""

    policies: tuple[Policy, ...]


class Tokens(Line, frozen=True):
    """Some of the tokens."""

    tokens: tuple[Token, ...]


class Hosts(Line, frozen=True):
    """Some of the hosts."""

    hosts: tuple[Host, ...]


# Number of a batch, then its members after the ID of its root.
StoredBatch = tuple[int, int, int, tuple[str, ...], tuple[int | None, ...], Index, int]


class Batches(Line, frozen=True):
    """Some of the ledger's batches of one hour and root. The ID of the root would be a third of their size."""

    hour: int
    first: int
    next: int
    root_id: RootID
    batches: tuple[StoredBatch, ...]


class HeldBatches(Batches, frozen=True):
    """The same with the holders of each batch; none for a batch that is no ``HeldBatch``. Level 4."""

    holders: tuple[tuple[str, ...], ...]


class Restore(Line, frozen=True):
    """The lines so far are those of a state that is being restored."""

    restoring: Restoring


class Rest(Line, frozen=True):
    """The last line: everything that has no lines of its own."""

    state: CAState


def _map_to_pairs(value: object) -> list[tuple[Any, Any]]:
    if not isinstance(value, Map):
        raise TypeError(f"{type(value).__name__} has no stored form")
    return [(key, value[key]) for key in sorted(value)]  # the order of a Map depends on its history


def _pairs_to_map(kind: Any, pairs: object) -> Map[Any, Any]:
    return Map(convert(pairs, list[tuple[get_args(kind)]], dec_hook=_pairs_to_map))  # type: ignore[misc]


_encode = Encoder(enc_hook=_map_to_pairs).encode
_COMMANDS: Decoder[Command] = Decoder(Command, dec_hook=_pairs_to_map)
_LINES: Decoder[Line] = Decoder(
    Format | Policies | Tokens | Hosts | Batches | HeldBatches | Restore | Rest,
    dec_hook=_pairs_to_map,
)
_REST = Decoder(Rest, dec_hook=_pairs_to_map)


def encode_command(command: Command) -> bytes:
    """Return the bytes of a command; ValueError if no server could read them."""
    level = command.to if isinstance(command, RaiseLevel) else command.level
    try:
        data = b"%d %b" % (_COMMAND_BASE + level, _encode(command))
        decode_command(data)
    except (ValueError, Corrupt) as exc:
        raise ValueError(f"{type(command).__name__} cannot be replicated: {exc}") from exc
    return data


def decode_command(data: bytes) -> Command:
    """Return the command in ``data``; Corrupt if it is damaged or of another version."""
    head, _, body = data.partition(b" ")
    version = int(head) if head.isdigit() and len(head) <= _VERSION_DIGITS else 0
    _require_readable("a log entry", version - _COMMAND_BASE, HIGHEST_LEVEL)
    return _decode(_COMMANDS, body)


def encode_state(state: CAState, *, short_lines: bool = False) -> Iterator[bytes]:
    """Yield the bytes of ``state``, one line or nothing at a time; each step takes a few milliseconds.

    ``short_lines`` is for backups: each piece of a restore copies the unfinished line. Servers never compare those bytes.
    """
    yield _encode(Format(_STATE_BASE + state.level)) + b"\n"
    for line in _lines(state):
        yield from [b""] if line is None else _encoded(line, is_short=short_lines)


def decode_state(data: bytes, keep: Keep = None) -> CAState:
    """Return the state in ``data``; Corrupt if it is damaged, incomplete or of another version."""
    if first := data[: data.find(b"\n") + 1]:  # before the end is checked: another version may end differently
        with_lines(CAState(), [first])
    if not data.endswith(b"\n") or not data[data.rfind(b"\n", 0, -1) + 1 :].startswith(b'["Rest"'):
        raise Corrupt("the snapshot is cut short")
    state = CAState()
    gc.disable()  # until the state is hidden; to hide it after each line would take four times as long
    try:
        for line in BytesIO(data):  # one at a time, because all of them would need as much memory again
            state = _with_line(state, _decode(_LINES, line), HIGHEST_LEVEL, keep)
        hide(state)
    finally:
        gc.enable()
    return state


def with_configuration(data: bytes, configuration: Configuration | None) -> bytes:
    """Return a readable encoded state with another configuration. Only its last line is decoded."""
    start = data.rfind(b"\n", 0, -1) + 1
    rest = _decode(_REST, data[start:])
    return b"".join((memoryview(data)[:start], _encode(Rest(replace(rest.state, configuration=configuration))), b"\n"))


def with_lines(state: CAState, lines: Iterable[bytes], *, level: int = HIGHEST_LEVEL) -> CAState:
    """Return a partly read state with some more lines of its encoding; Corrupt if they cannot be read at ``level``."""
    for data in lines:
        state = _with_line(state, _decode(_LINES, data), level, None)
        hide(state)
    return state


def _require_readable(what: str, level: int, highest: int) -> None:
    if level < FIRST_LEVEL:
        raise Corrupt(f"{what} has a format that no cluster level has; {_OTHER_VERSION}")
    if level > highest:
        raise Corrupt(f"{what} has cluster level {level}, but the highest level here is {highest}; {_OTHER_VERSION}")


def _encoded(line: Line, *, is_short: bool) -> Iterator[bytes]:
    data = _encode(line)
    items = astuple(line)[0] if is_short and isinstance(line, Policies | Tokens | Hosts) else ()
    if len(data) <= _SHORT_LINE or len(items) <= 1:
        yield data + b"\n"
        return
    count = max(1, len(items) * _SHORT_LINE // (2 * len(data)))
    for start in range(0, len(items), count):
        yield from _encoded(type(line)(*[items[start : start + count]]), is_short=is_short)


def _lines(state: CAState) -> Iterator[Line | None]:
    """Yield the lines of a state, and None after each step of work that completes no line."""
    if state.restoring is not None:
        yield from _lines(state.restoring.state)
        yield Restore(replace(state.restoring, state=CAState()))
    acl, ledger = state.acl, state.ledger
    tables: dict[Any, Map[Any, Any]] = {Policies: acl.policies, Tokens: acl.tokens, Hosts: acl.hosts}
    for kind, table in tables.items():
        for keys in (yield from _key_slices(table)):
            yield kind(tuple(map(table.__getitem__, keys)))
    for hour in sorted(ledger.hours):
        within = ledger.hours[hour]
        for root_id, batches in _batch_slices(within):
            members = hour, within.first, within.next, root_id, batches
            holders = tuple(getattr(within.batches[each[0]], "holders", ()) for each in batches)
            yield HeldBatches(*members, holders) if any(holders) else Batches(*members)
    requests = []  # hundreds of thousands after many hosts have joined
    for ids in (yield from _key_slices(state.requests)):
        requests.append(_encode([(each, state.requests[each]) for each in ids])[1:-1])
        yield None
    yield Rest(
        replace(
            state,
            acl=replace(acl, policies=Map(), tokens=Map(), by_hash=Map(), hosts=Map(), derived=UNSET),
            ledger=Ledger(leaves_max=ledger.leaves_max),
            requests=Raw(b"[%b]" % b",".join(requests)),
            restoring=None,
        )
    )


def _batch_slices(within: LedgerHour) -> Iterator[tuple[RootID, tuple[StoredBatch, ...]]]:
    """Yield the batches of an hour for one line each, by root and number of leaves; one empty tuple if there are none."""
    some, size, root_id = list[StoredBatch](), 0, RootID("")
    for number in range(within.first, within.next):  # to sort the batches at once would take too long
        batch = within.batches.get(number)
        if batch is None:
            continue
        if some and (size + len(batch.services) > _ITEMS_PER_LINE or batch.root_id != root_id):
            yield root_id, tuple(some)
            some, size = [], 0
        root_id = batch.root_id
        some.append(
            (number, batch.not_before, batch.not_after, batch.services, batch.serials, batch.index, batch.backdated)
        )
        size += len(batch.services)
    yield root_id, tuple(some)


def _batches(line: Batches) -> Iterator[tuple[int, LeafBatch]]:
    """Yield the numbered batches of a line; each name is kept in memory once."""
    root_id = RootID(intern(line.root_id))
    named = line.holders if isinstance(line, HeldBatches) else ((),) * len(line.batches)
    if len(named) != len(line.batches):
        raise Corrupt("stored data cannot be read: the holders do not fit their batches")
    for stored, holders in zip(line.batches, named, strict=True):
        number, not_before, not_after, services, serials, index, backdated = stored
        if len(holders) not in {0, len(services)}:
            raise Corrupt("stored data cannot be read: the holders do not fit their leaves")
        members = root_id, not_before, not_after, tuple(map(intern, services)), serials, index, backdated
        yield number, HeldBatch(*members, tuple(map(intern, holders))) if holders else LeafBatch(*members)


def _key_slices[K: (str, bytes)](table: Map[K, Any]) -> Generator[None, None, Iterator[tuple[K, ...]]]:
    """Sort the keys in steps, and return them as ``_slices``. To sort all at once would delay heartbeats."""
    runs = []
    for keys in _slices(table):
        runs.append(sorted(keys))
        if len(keys) == _ITEMS_PER_LINE:
            yield None
    return _slices(merge(*runs))


def _slices[T](items: Iterable[T]) -> Iterator[tuple[T, ...]]:
    """Yield ``items`` in tuples for one line each; one empty tuple if there are none."""
    left = iter(items)
    yield tuple(islice(left, _ITEMS_PER_LINE))
    while some := tuple(islice(left, _ITEMS_PER_LINE)):
        yield some


def _with_line(state: CAState, line: Line, level: int, keep: Keep) -> CAState:
    match line:
        case Format(version=version):
            _require_readable("the snapshot", version - _STATE_BASE, level)
        case Policies(policies=policies):
            found = state.acl.policies.update({each.id: each for each in policies})
            return replace(state, acl=replace(state.acl, policies=found))
        case Tokens(tokens=items) | Hosts(hosts=items):
            kept: list[Any] = list(filter(keep, items))
            acl = with_tokens(state.acl, kept) if isinstance(line, Tokens) else with_hosts(state.acl, kept)
            # Only ``Rest`` sets the expiry, as in every release: servers also hash a partly restored state.
            return replace(state, acl=replace(acl, next_expiry=state.acl.next_expiry))
        case Batches(hour=hour, first=first, next=following):
            _require_readable("the snapshot", HOLDERS_LEVEL if isinstance(line, HeldBatches) else FIRST_LEVEL, level)
            return replace(state, ledger=with_batches(state.ledger, hour, first, following, _batches(line)))
        case Restore(restoring=restoring):
            return CAState(restoring=replace(restoring, state=state))
        case Rest(state=rest):
            _require_readable("the snapshot", rest.level, level)
            read = {name: getattr(state.acl, name) for name in ("policies", "tokens", "by_hash", "hosts", "derived")}
            return replace(
                rest,
                acl=replace(rest.acl, **read),
                ledger=replace(state.ledger, leaves_max=rest.ledger.leaves_max),
                restoring=state.restoring,
            )
    return state


def _decode[T](decoder: Decoder[T], data: bytes) -> T:
    try:
        return decoder.decode(data)
    except (DecodeError, ValueError, RecursionError) as exc:  # ValueError: invalid UTF-8
        raise Corrupt(f"stored data cannot be read: {exc}") from exc
