"""The messages between servers. Each is declared once; encoding and checks follow from the declaration.

A message travels as a MessagePack array: its tag, then its fields in order. A server refuses anything else, so no peer can
send a membership change of pysyncobj or an object to unpickle.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Annotated, Protocol

import msgspec

from caserver.server.raft.entries import COMMAND, CONTROL, Configuration, Entry
from caserver.server.raft.ports import KeyReport

Number = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]
Text = Annotated[str, msgspec.Meta(max_length=256)]
_KINDS = frozenset({COMMAND, CONTROL})  # never a membership or version command of pysyncobj


class Stage(StrEnum):
    """Progress of a server towards its vote."""

    UNKNOWN = "unknown"  # it has not reported yet
    EMPTY = "empty"  # no vote: it is new, or its disk was lost
    LEARNER = "learner"  # no vote: its operator said that its disk was lost, and it catches up
    FORMING = "forming"  # a vote in a new cluster, whose log is still empty
    MEMBER = "member"  # a vote, and a log with entries


class Message(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Base of all messages."""


class ServerReport(Message, frozen=True, tag=0):
    """A server describes itself: first on every link, then once a second."""

    stage: Stage
    run_id: Text  # differs for every start of the process
    wall_ms: Number  # its wall clock
    snapshot_index: Number  # of its newest snapshot; 0 for none
    snapshot_hash: Text  # of the state in it
    keys: KeyReport | None


class ServerList(Message, frozen=True, tag=13):
    """The newest list that the sender knows to be committed. A server that was away finds the leader, or its removal, in it."""

    committed: Configuration


class TermMessage(Message, frozen=True):
    """A message of the protocol, sent in ``term``."""

    term: Number


class AppendEntries(TermMessage, frozen=True, tag=1):
    """Entries of the leader, or none as a heartbeat. They follow the entry at ``previous_index``."""

    commit_index: Number
    previous_index: Number
    previous_term: Number
    entries: list[Entry]

    def __post_init__(self) -> None:
        """Check that the entries can follow each other."""
        index, term = self.previous_index, self.previous_term
        for command, entry_index, entry_term in self.entries:
            index += 1
            if entry_index != index or entry_term < term or command[:1] not in _KINDS:
                raise ValueError("entries with a gap, a lower term or an unknown kind of command")
            term = entry_term
        if term > self.term:
            raise ValueError("entries of a later term than the leader's")


class AppendReply(TermMessage, frozen=True, tag=2):
    """Answer of a follower to entries or to a part of a snapshot."""

    next_index: Number  # of the entry that it needs next
    success: bool  # it holds everything before ``next_index``, durably
    reset: bool  # its log differs: send again from ``next_index``


class SnapshotChunk(TermMessage, frozen=True, tag=3):
    """A part of the leader's snapshot, for a follower whose next entry is compacted away."""

    content: bytes
    first: bool
    last: bool


class Heartbeat(TermMessage, frozen=True, tag=4):
    """The leader is alive; for a follower that is busy with a snapshot."""


class VoteRequest(TermMessage, frozen=True, tag=5):
    """A candidate asks for a vote."""

    last_index: Number
    last_term: Number
    transfer: bool = False  # the leader asked for this election


class Vote(TermMessage, frozen=True, tag=6):
    """A vote for the candidate that asked."""


class PreVoteRequest(TermMessage, frozen=True, tag=7):
    """A server asks whether it would get a vote in ``term``. No server changes its term."""

    last_index: Number
    last_term: Number


class PreVote(TermMessage, frozen=True, tag=8):
    """The sender would vote for the server that asked."""


class TimeoutNow(TermMessage, frozen=True, tag=9):
    """The leader hands leadership to the receiver."""


class NewerTerm(TermMessage, frozen=True, tag=10):
    """The receiver sent a message of an old term; ``term`` is the current one."""


class ConfirmLeader(TermMessage, frozen=True, tag=11):
    """The leader asks whether its peers still follow it, before a consistent read (ReadIndex)."""

    round: Number


class LeaderConfirmed(TermMessage, frozen=True, tag=12):
    """The sender still follows the leader that asked."""

    round: Number


class Network(Protocol):
    """Carries messages to peers, and passes received ones to ``Engine.receive``."""

    def send(self, peer: str, message: Message) -> bool:
        """Queue one message, in order, at most once; False if it was certainly not sent."""

    def close(self) -> None:
        """Drop all links and stop listening."""


encode = msgspec.msgpack.Encoder().encode
_DECODER = msgspec.msgpack.Decoder(
    ServerReport
    | ServerList
    | AppendEntries
    | AppendReply
    | SnapshotChunk
    | Heartbeat
    | VoteRequest
    | Vote
    | PreVoteRequest
    | PreVote
    | TimeoutNow
    | NewerTerm
    | ConfirmLeader
    | LeaderConfirmed
)


def decode(payload: bytes) -> Message:
    """Read one message; ValueError for anything else."""
    message: Message = _DECODER.decode(payload)
    return message
