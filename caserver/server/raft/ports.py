"""Interfaces between the replicated log, its callers, its state machine and its disk. No asyncio, sockets or files.

``StateMachine`` is replicated by the log, ``Outcome`` and ``Leadership`` are its answers. ``Disk`` stores its files; the
simulator has one of its own.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Annotated, Protocol

import msgspec

from caserver.health.faults import Fault
from caserver.health.links import LinkFault
from caserver.server.internode.addresses import ServerAddress
from caserver.server.internode.releases import Release

CLOCK_SKEW_MAX = 30.0  # seconds by which right wall clocks may differ
FROZEN_AFTER = 3.0  # seconds without news from the Raft thread, after which its leader does not count as known

KeyIds = Annotated[tuple[Annotated[str, msgspec.Meta(max_length=256)], ...], msgspec.Meta(max_length=32)]


class StateMachine[Command, State, Result](Protocol):
    """Deterministic and total. The Raft thread calls the methods; any thread may read ``state``."""

    @property
    def state(self) -> State:
        """The state after the last applied command, an immutable value."""

    def encode(self, command: Command) -> bytes:
        """Versioned bytes of a command."""

    def apply(self, command: bytes) -> Result:
        """Apply one committed command and return its result; Corrupt if the bytes cannot be read."""

    def dump(self) -> Iterator[bytes]:
        """Versioned bytes of the current state, in slices made lazily, so that the log can work between them."""

    def load(self, snapshot: bytes) -> None:
        """Replace the state; Corrupt if the bytes cannot be read."""


class Committed[Result](msgspec.Struct, frozen=True):
    """The command is committed and applied here; ``result`` may be a refusal by the state machine."""

    result: Result


class NotCommitted(msgspec.Struct, frozen=True):
    """The command certainly never commits; trying again is safe."""

    reason: str


class OutcomeUnknown(msgspec.Struct, frozen=True):
    """The command may have committed, or may commit later; only the state can tell."""

    reason: str


type Outcome[Result] = Committed[Result] | NotCommitted | OutcomeUnknown


class AddServer(msgspec.Struct, frozen=True):
    """Request to put a running server on the list."""

    name: str
    address: ServerAddress  # without its forward port, which the server announces


class RemoveServer(msgspec.Struct, frozen=True):
    """Request to take a server off the list, by name or otherwise by ``host:port``."""

    name: str = ""
    address: str = ""


ServerChange = AddServer | RemoveServer


class Verdict(StrEnum):
    """Result of one attempt to change the list. Only ``CHANGED`` has an effect."""

    CHANGED = "changed"
    UNCHANGED = "unchanged"  # the list is already as requested
    WAITING = "waiting"  # a later attempt may succeed without the operator
    NO_MAJORITY = "no majority"  # of the new list answers
    REFUSED = "refused"
    UNKNOWN_SERVER = "unknown server"


class ChangeAnswer(msgspec.Struct, frozen=True):
    """Answer of a leader that a majority has confirmed, unless it says to wait."""

    verdict: Verdict
    name: str  # empty for an unknown address
    reason: str = ""  # the progress, or the refusal with its remedy
    lacks_link: bool = False  # it waits because the new server is not connected


ChangeOutcome = ChangeAnswer | NotCommitted | OutcomeUnknown


class Seals[State](msgspec.Struct, frozen=True):
    """Find the IDs (hex) of the keys that sealed the secrets in a command or a state. By default there are no secrets."""

    of_command: Callable[[bytes], frozenset[str]] = lambda _: frozenset()
    of_state: Callable[[State], frozenset[str]] = lambda _: frozenset()
    erased: Callable[[State, State], bool] = lambda _before, _after: False  # whether a secret left the state


class KeyReport(msgspec.Struct, frozen=True, array_like=True):
    """The cluster secrets of one server, by key ID."""

    held: KeyIds  # configured, current one first
    stored: KeyIds  # in use for secrets in its journal, snapshot or state; sorted


@dataclass(frozen=True, slots=True)
class Leadership:
    """The leader as this server knows it: good for routing; only a committed command proves leadership."""

    node: str  # name of this server
    leader: str | None
    term: int
    is_leader: bool  # this server leads and has applied the first entry of its term
    is_voter: bool = True  # False: new, not listed, or its disk was lost and it is not promoted yet
    is_listed: bool = True  # False: it was not added yet, or was removed
    is_removed: bool = False  # the process must end
    # Monotonic time until which no other server can be elected, if clocks run at about the same speed. A leader's state is
    # current until then.
    fresh_until: float = field(default=float("inf"), compare=False)
    last_contact: float = field(default=0.0, compare=False)  # seconds since it heard a leader or led; 0 on the leader
    seen_at: float = field(default=float("inf"), compare=False)  # monotonic time of these facts
    # Seconds by which this server's wall clock is ahead of the median of all connected servers. With an even number there
    # are two medians: ``clock_offset`` uses the one further away, ``clock_outvoted`` the nearer one.
    clock_offset: float = field(default=0.0, compare=False)
    clock_outvoted: float = field(default=0.0, compare=False)
    # Seconds from the monotonic clock to the wall clock of the majority, while that contradicts this server's.
    majority_clock: float | None = field(default=None, compare=False)
    peers: Mapping[str, bool] = field(default_factory=dict, compare=False)  # the other listed servers -> connected
    learners: frozenset[str] = field(
        default=frozenset(), compare=False
    )  # connected peers that say that they have no vote
    link_faults: Mapping[str, LinkFault] = field(default_factory=dict, compare=False)  # of listed peers that run
    unstable: tuple[str, ...] = field(default=(), compare=False)  # listed peers whose links keep breaking
    # The addresses of two processes that run under one name, also under that of this server.
    twins: Mapping[str, tuple[str, ...]] = field(default_factory=dict, compare=False)
    # Of this server, the listed ones and the connected ones, as far as they are known.
    addresses: Mapping[str, ServerAddress] = field(default_factory=dict, compare=False)
    list_index: int = 0  # of the entry with the list of servers; 0 if it has never changed
    silences: Mapping[str, float] = field(default_factory=dict, compare=False)  # name -> seconds since it was heard
    # Why a new cluster cannot elect its first leader, and the remedy.
    obstacle: Fault | None = field(default=None, compare=False)
    keys: Mapping[str, KeyReport] = field(default_factory=dict, compare=False)  # of this server and of connected peers
    releases: Mapping[str, Release] = field(
        default_factory=dict, compare=False
    )  # of this server; of peers as last heard
    excluded: str = ""  # why no majority can work with the release of this server

    def frozen_for(self, now: float) -> float:
        """Return the age of these facts in seconds if the disk hangs or the process was paused, otherwise 0."""
        age = now - self.seen_at
        return age if age > FROZEN_AFTER else 0.0

    @property
    def own_keys(self) -> KeyIds:
        """IDs of the cluster secrets of this server, current first."""
        report = self.keys.get(self.node)
        return () if report is None else report.held

    @property
    def servers(self) -> list[str]:
        """Names of all listed servers, sorted."""
        return sorted([*self.peers, self.node] if self.is_listed else self.peers)


class Disk(Protocol):
    """The files of one data directory, by plain name; every error is OSError."""

    def read(self, name: str) -> bytes | None:
        """Return the whole file, or None if there is none.

        Zeros may follow the appended bytes: ``replace`` such a file before a new process appends to it.
        """

    def append(self, name: str, data: bytes) -> None:
        """Append all of ``data``, creating the file (0600) if needed; not durable before ``datasync``."""

    def datasync(self, name: str) -> None:
        """Return when everything appended to the file is durable."""

    def replace(self, name: str, data: bytes | None) -> None:
        """Make ``data`` the whole content, atomically and durably; None removes the file."""

    def lock(self) -> None:
        """Lock the directory for this process; OSError if another process holds it."""


class Marker(Protocol):
    """Durable facts about this server outside of its log."""

    @property
    def first_servers(self) -> tuple[str, ...]:
        """Names of the servers that the generation began with; a learner gets them from its first peer."""

    @property
    def initialised(self) -> bool:
        """Whether this server has got a vote."""

    @property
    def since(self) -> int:
        """Index of the promotion that gave it the vote; 0 for one of the first servers."""

    @property
    def removed(self) -> bool:
        """Whether it was removed from its cluster."""

    def mark_initialised(self, since: int = 0) -> None:
        """Note the vote, durable on return."""

    def mark_removed(self) -> None:
        """Note the removal, durable on return."""
