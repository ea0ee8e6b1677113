"""The replicated log as the rest of the server uses it."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable
from typing import Protocol

from msgspec.json import encode

from caserver.errors import CommitFailed, CommitUnknown, Conflict
from caserver.server.raft.ports import (
    ChangeOutcome,
    Committed,
    Leadership,
    NotCommitted,
    Outcome,
    OutcomeUnknown,
    ServerChange,
)
from caserver.server.raft.status import RaftStatus
from caserver.server.replication.levels import require_level
from caserver.server.state.stored.commands import Command
from caserver.server.state.stored.model import CAState
from caserver.server.state.stored.results import Refused, Result

_PART_BYTES = 128 << 10  # half of the largest command


class Log(Protocol):
    """The replicated log; ``raft.thread.RaftThread`` is the implementation, and ``audit`` wraps it."""

    @property
    def state(self) -> CAState:
        """The latest applied state, an immutable value. Read it once per decision."""

    @property
    def leadership(self) -> Leadership:
        """The leader, as far as this server knows."""

    async def propose(self, command: Command, *, deadline: float = 5.0) -> Outcome[Result]:
        """Replicate one command within ``deadline`` seconds. Failures of the log are outcomes, not exceptions."""

    async def barrier(self, *, deadline: float = 5.0) -> None:
        """Return once ``state`` holds everything committed before the call; NotLeader if leadership cannot be proven."""

    async def changed[Selected](self, select: Callable[[CAState, Leadership], Selected], seen: Selected) -> Selected:
        """Wait until ``select(state, leadership) != seen`` and return the new value. ``select`` is pure and module-level."""


class Raft(Protocol):
    """The Raft server below the log."""

    @property
    def silent_for(self) -> float:
        """Seconds since it last answered; it grows while the disk hangs."""

    @property
    def lost_files(self) -> tuple[str, ...]:
        """The files of the data directory that another program has deleted, moved or replaced."""

    async def status(self) -> RaftStatus:
        """Return its status and measurements; Unavailable if it has ended."""

    def announce(self, index: int) -> None:
        """Tell the followers soon of the state with this index. Otherwise they hear of new leaves about a heartbeat later."""

    async def transfer_leadership(self, to: str | None = None, *, deadline: float = 5.0) -> bool:
        """Hand leadership to ``to``, by default to the most advanced server. Return whether another server leads now."""

    async def change_servers(self, change: ServerChange, *, deadline: float = 5.0) -> ChangeOutcome:
        """Make one attempt to add or remove a server. It takes up to an election timeout, and ``deadline`` for the commit."""


async def submit(log: Log, command: Command) -> Result:
    """Replicate a command and return the answer of the state: Applied or Refused.

    Raises CommitFailed if the command was not committed, CommitUnknown if it may have been, and Conflict if it needs a
    higher cluster level.
    """
    require_level(log.state, log.leadership, command.level, type(command).__name__)
    match await log.propose(command):
        case Committed(result=result):
            return result
        case NotCommitted(reason=reason):
            raise CommitFailed(f"not committed: {reason}")
        case OutcomeUnknown(reason=reason):
            raise CommitUnknown(reason)


async def commit(log: Log, command: Command) -> None:
    """``submit`` a command that the state should accept; Conflict if it refuses."""
    result = await submit(log, command)
    if isinstance(result, Refused):
        raise Conflict(f"{type(command).__name__}: {result.reason} {result.detail}".rstrip())


async def commit_once(log: Log, command: Command) -> int:
    """``submit`` the command of a request, and return the index of its first effect; Conflict if the state refuses it."""
    result = await submit(log, command)
    if not isinstance(result, Refused):
        return result.index
    if result.record is None:
        raise Conflict(f"nothing has changed: {result.detail or result.reason}; try again")
    return result.record.index


def in_parts[Item](items: Iterable[Item]) -> list[tuple[Item, ...]]:
    """Split small items into parts that each fit into a command."""
    parts = defaultdict[int, list[Item]](list)
    size = 0
    for item in items:
        size += len(encode(item))
        parts[size // _PART_BYTES].append(item)
    return [tuple(part) for part in parts.values()]


def is_removed(_state: CAState, leadership: Leadership) -> bool:
    """Selector of ``Log.changed``: whether this server was removed from its cluster."""
    return leadership.is_removed


async def passed(log: Log, index_of: Callable[[CAState, Leadership], int], index: int) -> None:
    """Wait until the selected index is greater than ``index``."""
    while (current := index_of(log.state, log.leadership)) <= index:
        await log.changed(index_of, current)
