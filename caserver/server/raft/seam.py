"""The only module that touches pysyncobj's protocol. The package itself stays unmodified.

``Core`` is its ``SyncObj`` with these parts replaced:

* nothing is unpickled: ``pysyncobj.pickle`` and ``pysyncobj.journal`` raise instead
* the journal is an object of ours, and time comes from ``bind_monotonic``
* election timeouts, sending of entries, applying, compaction and the queue of commands belong to ``Engine``
* commits are counted by peer instead of by entry
* the list of servers comes from entries of ours: pysyncobj pickles its own, and lists a server that it has never heard

Terms, votes, log matching, and its sets of voters and of read-only servers remain. ``assert_names`` checks at start that the
installed version has every private name used here.
"""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Callable, Iterator, Sequence
from types import CodeType
from typing import Any, NoReturn, Protocol
from zlib import crc32

import pysyncobj.journal
import pysyncobj.pickle
import pysyncobj.syncobj
from pysyncobj import FAIL_REASON, SyncObj, SyncObjConf
from pysyncobj.journal import Journal
from pysyncobj.node import Node
from pysyncobj.transport import Transport
from pysyncobj.version import VERSION

from caserver.errors import Corrupt
from caserver.server.raft.entries import Entry
from caserver.server.raft.messages import AppendEntries, AppendReply, TermMessage, Vote, VoteRequest

PYSYNCOBJ_VERSION = "0.3.17"
SUCCESS, DISCARDED, UNKNOWN_OUTCOME = FAIL_REASON.SUCCESS, FAIL_REASON.DISCARDED, FAIL_REASON.UNKNOWN_OUTCOME

_FOLLOWER, _LEADER = 0, 2
_HINT_SECONDS = 1.0  # between two notes of the commit index in the journal
_PRIVATE = "_SyncObj__"  # prefix of pysyncobj's private names


def assert_names(version: str = VERSION) -> None:
    """RuntimeError unless pysyncobj has the expected ``version`` and every private name that ``Core`` uses."""
    fault = None
    if version != PYSYNCOBJ_VERSION:
        fault = f"version {version} is installed"
    used = {name for name in _names_in(Core) if name.startswith(_PRIVATE)} - vars(Core).keys()
    replaced = {name for name in vars(Core) if name.startswith(_PRIVATE)}
    missing = sorted(used - {*_names_in(SyncObj), *vars(SyncObj)} | replaced - vars(SyncObj).keys())
    missing += [name for name in ("createJournal", "monotonicTime") if not hasattr(pysyncobj.syncobj, name)]
    if missing:
        fault = f"its SyncObj lacks {', '.join(name.removeprefix(_PRIVATE) for name in missing)}"
    if fault:
        raise RuntimeError(
            f"caserver needs pysyncobj {PYSYNCOBJ_VERSION}, unmodified, but {fault}; install exactly that version"
        )


def _names_in(owner: type) -> Iterator[str]:
    """Return the names that the methods of a class mention."""
    for member in vars(owner).values():
        code = getattr(member, "__code__", None)
        if isinstance(code, CodeType):
            yield from code.co_names


class PickleForbidden(RuntimeError):
    """pysyncobj tried to unpickle something."""


def _forbidden(*_: object, **__: object) -> NoReturn:
    raise PickleForbidden("unpickling is switched off in this process")


_monotonic: Callable[[], float] = time.monotonic
_original_create_journal = pysyncobj.syncobj.createJournal


def bind_monotonic(monotonic: Callable[[], float]) -> None:
    """Make ``monotonic`` the clock of every ``SyncObj`` in this process; a simulation has one virtual clock."""
    global _monotonic  # noqa: PLW0603 - pysyncobj looks its clock up in its module
    _monotonic = monotonic


def _bound_monotonic() -> float:
    return _monotonic()


def _is_true(record: logging.LogRecord) -> bool:
    """Drop pysyncobj's warning of truncated entries: our journal only hides them."""
    return not str(record.msg).startswith("truncating already-applied log entries")


def _create_journal(journal: Any) -> Any:
    return journal if isinstance(journal, Journal) else _original_create_journal(journal)


def install() -> None:
    """Put the hooks into pysyncobj's modules; may be repeated. RuntimeError as ``assert_names``."""
    assert_names()
    pysyncobj.pickle.loads = pysyncobj.pickle.load = _forbidden
    pysyncobj.journal.loads = _forbidden  # bound there by name
    pysyncobj.syncobj.createJournal = _create_journal
    pysyncobj.syncobj.monotonicTime = _bound_monotonic
    logging.getLogger(pysyncobj.syncobj.__name__).addFilter(_is_true)


class Peer(Node):  # type: ignore[misc] # pysyncobj carries no types
    """A server known by its name. The hash is the same in every process, so sets of peers iterate in the same order."""

    def __init__(self, id: str, **fields: object) -> None:  # noqa: A002 - pysyncobj's name
        super().__init__(id, **fields)
        self._hash = crc32(id.encode())

    def __hash__(self) -> int:
        return self._hash

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Peer) and other.id == self.id


class Hooks(Protocol):
    """Called by ``Core``, implemented by the engine."""

    def send(self, peer: str, message: TermMessage) -> bool:
        """Send a message of the protocol."""

    def apply(self, index: int, command: bytes) -> object:
        """Apply one committed entry and return its result."""

    def send_entries(self) -> None:
        """Send entries or a heartbeat to every connected peer."""

    def rearm_election(self) -> None:
        """Wait a new election timeout: the leader or a candidate is alive."""

    def became_leader(self) -> None:
        """The first entry of this term is in the log; it is neither sent nor counted yet."""


class _HookTransport(Transport):  # type: ignore[misc] # pysyncobj carries no types
    def __init__(self, core: Core, node: Node, peers: Sequence[Node]) -> None:
        super().__init__(core, node, peers)
        self._core = core

    def send(self, node: Node, message: dict[str, Any]) -> bool:
        return self._core.hooks.send(node.id, self._core.typed(message))


class Core(SyncObj):  # type: ignore[misc] # pysyncobj carries no types
    """The protocol of pysyncobj, with its private state behind typed methods.

    Methods only, no properties: ``SyncObj.__init__`` reads every attribute of the half-built object.
    """

    def __init__(self, node: str, *, hooks: Hooks, journal: Journal, heartbeat: float, timeout: float) -> None:
        """``timeout`` is the longest election timeout; both durations in seconds."""
        install()
        self.hooks = hooks
        self._peers = dict[str, Peer]()
        self._fallback, self._hint_at = timeout, _monotonic() + _HINT_SECONDS
        configuration = SyncObjConf(
            autoTick=False,
            appendEntriesUseBatch=True,  # the other mode opens a pipe
            appendEntriesPeriod=heartbeat,
            raftMinTimeout=timeout * 0.5,
            raftMaxTimeout=timeout,
            leaderFallbackTimeout=timeout,  # by default an isolated leader steps down only after 30 s
            connectionTimeout=timeout,
            commandsWaitLeader=False,
            commandsQueueSize=1,  # unused: the engine has its own queue
            dynamicMembershipChange=False,
            useFork=False,
            journalFile=journal,
            fullDumpFile=None,
        )
        super().__init__(Peer(node), [], configuration, nodeClass=Peer, transportClass=_HookTransport)

    # -- messages, between our types and pysyncobj's dictionaries

    def typed(self, message: dict[str, Any]) -> TermMessage:
        """Convert a message that pysyncobj sends."""
        kind, term = message["type"], self.term()
        if kind == "next_node_idx":
            following, reset = message["next_node_idx"], message["reset"]
            following = self._start_of_conflict(following) if reset else following
            return AppendReply(term, next_index=following, success=message["success"], reset=reset)
        if kind == "request_vote":
            return VoteRequest(message["term"], message["last_log_index"], message["last_log_term"])
        if kind == "response_vote":
            return Vote(message["term"])
        raise Corrupt(f"pysyncobj sent a message of type {kind}, which never happens unmodified")

    def _start_of_conflict(self, index: int) -> int:
        """First entry of the term that contradicts the leader: asking for all of it saves a question per entry."""
        contradicted = self.entry(index)
        while contradicted is not None and index > self.commit_index() + 1:
            before = self.entry(index - 1)
            if before is None or before[2] != contradicted[2]:
                break
            index -= 1
        return index

    def deliver(self, peer: str, message: TermMessage) -> None:
        """Let the protocol act on a checked message."""
        log, committed = self._SyncObj__raftLog, self.commit_index()
        try:
            self._SyncObj__onMessageReceived(self._peers[peer], self._untyped(message))
        finally:
            log.end_of_message()
        # A repeated message shows a shorter log, which takes pysyncobj's commit index back.
        self._SyncObj__raftCommitIndex = max(committed, self.commit_index())

    def _untyped(self, message: TermMessage) -> dict[str, Any]:
        if isinstance(message, AppendEntries):
            return {
                "type": "append_entries",
                "term": message.term,
                "commit_index": message.commit_index,
                "prevLogIdx": message.previous_index,
                "prevLogTerm": message.previous_term,
                "entries": message.entries,
            }
        if isinstance(message, AppendReply):
            return {
                "type": "next_node_idx",
                "next_node_idx": message.next_index,
                "success": message.success,
                "reset": message.reset,
            }
        if isinstance(message, VoteRequest):
            return {
                "type": "request_vote",
                "term": message.term,
                "last_log_index": message.last_index,
                "last_log_term": message.last_term,
            }
        if isinstance(message, Vote):
            return {"type": "response_vote", "term": message.term}
        # A heartbeat or a part of a snapshot. It says nothing about this server's log, so nothing may be committed by it.
        return {"type": "append_entries", "term": message.term, "commit_index": self.commit_index()}

    # -- replaced methods of pysyncobj

    def _SyncObj__applyLogEntries(self) -> bool:  # noqa: N802
        """Apply committed entries and report their outcomes. False: nothing needs to be sent."""
        applied, committed = self.applied_index(), self.commit_index()
        if applied >= committed:
            return False
        log, waiting = self._SyncObj__raftLog, self._SyncObj__commandsWaitingCommit
        before = log[0][1] - 1
        for command, index, term in log[applied - before : committed - before]:
            result = self.hooks.apply(index, command)
            self._SyncObj__raftLastApplied = index
            for appended_in, decided in waiting.pop(index, ()):
                if appended_in == term:
                    decided(result, SUCCESS)
                else:
                    decided(None, DISCARDED)
        return False

    def _SyncObj__generateRaftTimeout(self) -> float:  # noqa: N802
        self.hooks.rearm_election()
        return math.inf  # the engine decides when to campaign, after a pre-vote

    def _SyncObj__sendAppendEntries(self) -> None:  # noqa: N802
        self._SyncObj__newAppendEntriesTime = _monotonic() + self.conf.appendEntriesPeriod
        self.hooks.send_entries()

    def _SyncObj__onBecomeLeader(self) -> None:  # noqa: N802
        super()._SyncObj__onBecomeLeader()
        self.hooks.became_leader()

    def _SyncObj__tryLogCompaction(self) -> None:  # noqa: N802
        """Do nothing: the compaction of pysyncobj pickles."""

    # -- reading

    def term(self) -> int:
        """The current term."""
        return int(self._SyncObj__raftCurrentTerm)

    def is_leader(self) -> bool:
        """Whether this server believes that it leads its term."""
        return bool(self._SyncObj__raftState == _LEADER)

    def leader(self) -> str | None:
        """Name of the last known leader."""
        return None if self._SyncObj__raftLeader is None else str(self._SyncObj__raftLeader.id)

    def term_applied(self) -> bool:
        """Whether the empty entry that began this server's leadership is applied."""
        return self.applied_index() >= (self._SyncObj__noopIDx or 0)

    def commit_index(self) -> int:
        """Highest index known to be committed."""
        return int(self._SyncObj__raftCommitIndex)

    def applied_index(self) -> int:
        """Highest applied index."""
        return int(self._SyncObj__raftLastApplied)

    def first(self) -> Entry:
        """The oldest entry in the log."""
        entry: Entry = self._SyncObj__raftLog[0]
        return entry

    def last(self) -> Entry:
        """The newest entry."""
        entry: Entry = self._SyncObj__raftLog[-1]
        return entry

    def entry(self, index: int) -> Entry | None:
        """The entry at ``index``; None if it is compacted away or not there yet."""
        first = self.first()[1]
        if not first <= index <= self.last()[1]:
            return None
        entry: Entry = self._SyncObj__raftLog[index - first]
        return entry

    def entries(self, start: int, size: int) -> list[Entry]:
        """Entries from ``start`` on: about ``size`` bytes, but at least one if there is one."""
        position, end = start - self.first()[1], len(self._SyncObj__raftLog)
        found: list[Entry] = []
        while position < end and size > 0:
            found.append(self._SyncObj__raftLog[position])
            size -= len(found[-1][0]) + 16  # index and term count too, or empty entries would be free
            position += 1
        return found

    def next_index(self, peer: str) -> int:
        """Index of the entry to send to ``peer`` next (leader only)."""
        return int(self._SyncObj__raftNextIndex[self._peers[peer]])

    def match_index(self, peer: str) -> int:
        """Highest index known to be durable at ``peer`` (leader only)."""
        return int(self._SyncObj__raftMatchIndex.get(self._peers[peer], 0))

    def last_response(self, peer: str) -> float:
        """Monotonic time of the last answer of ``peer`` to this leader."""
        return float(self._SyncObj__lastResponseTime.get(self._peers[peer], -math.inf))

    def heartbeat_due(self) -> float:
        """Monotonic time of the leader's next heartbeat."""
        return float(self._SyncObj__newAppendEntriesTime)

    # -- driving

    def step(self, *, campaign: bool) -> None:
        """Campaign if asked to; otherwise count commits, apply entries and send a heartbeat if it is due."""
        now = _monotonic()
        if now >= self._hint_at:
            self._hint_at = now + _HINT_SECONDS
            self._SyncObj__raftLog.onOneSecondTimer()
        if campaign:
            self._SyncObj__raftElectionDeadline = -math.inf
            self._onTick(0)
            self._SyncObj__raftElectionDeadline = math.inf
            return
        if self.is_leader():
            self._count_commits()
            self._require_quorum(now)
        self._SyncObj__applyLogEntries()
        if self.is_leader() and now > self._SyncObj__newAppendEntriesTime:
            self._SyncObj__sendAppendEntries()

    def can_commit(self) -> bool:
        """Whether a majority holds more than this leader has committed."""
        return self.is_leader() and self._held_by_majority() > self.commit_index()

    def _held_by_majority(self) -> int:
        last, held = self.last()[1], sorted(map(self._SyncObj__raftMatchIndex.get, self._SyncObj__otherNodes))
        needed = (len(held) + 1) // 2  # peers that make a majority together with this server
        return min(last, held[-needed]) if needed else last

    def _count_commits(self) -> None:
        """Commit up to an entry of this term that a majority holds; older terms are committed with it."""
        index = self._held_by_majority()
        if index <= self.commit_index():
            return
        entry = self.entry(index)
        if entry is not None and entry[2] == self._SyncObj__raftCurrentTerm:
            self._SyncObj__raftCommitIndex = index
            self._SyncObj__raftLog.setRaftCommitIndex(index)

    def _require_quorum(self, now: float) -> None:
        """Step down if no majority has answered for an election timeout."""
        since, voters = now - self._fallback, self._SyncObj__otherNodes
        alive = 1 + sum([self._SyncObj__lastResponseTime[peer] > since for peer in voters])
        if 2 * alive <= len(voters) + 1:
            self.step_down(self.term())

    def meet(self, peer: str) -> None:
        """Make ``peer`` known as a read-only server: it gets entries, and counts for nothing."""
        self._SyncObj__onReadonlyNodeConnected(self._peers.setdefault(peer, Peer(peer)))

    def set_listed(self, peer: str, *, listed: bool) -> None:
        """Begin or cease to count a known peer."""
        node, following = self._peers[peer], self.next_index(peer)
        self._SyncObj__doChangeCluster(["add" if listed else "rem", peer, node])
        self._SyncObj__raftNextIndex[node], self._SyncObj__raftMatchIndex[node] = following, 0

    def link(self, peer: str, *, up: bool) -> None:
        """Note that the link to ``peer`` is up or down."""
        transport = self._SyncObj__transport
        (transport._onNodeConnected if up else transport._onNodeDisconnected)(self._peers[peer])  # noqa: SLF001

    def append(self, command: bytes, decided: Callable[[object, int], None] | None = None) -> None:
        """Append to the leader's log; ``decided(result, FAIL_REASON)`` is called once the outcome is known."""
        index, term = self.last()[1] + 1, self.term()
        self._SyncObj__raftLog.add(command, index, term)
        if decided is not None:
            self._SyncObj__commandsWaitingCommit[index].append((term, decided))

    def send_now(self) -> None:
        """Send entries or a heartbeat to all peers (leader only)."""
        self._SyncObj__sendAppendEntries()

    def send_soon(self) -> None:
        """Let the next step send to all peers."""
        self._SyncObj__newAppendEntriesTime = -math.inf

    def set_next_index(self, peer: str, index: int) -> None:
        """Send entries from ``index`` on to ``peer``."""
        self._SyncObj__raftNextIndex[self._peers[peer]] = index

    def forget_match(self, peer: str) -> None:
        """``peer`` lost its log: nothing is durable there."""
        self._SyncObj__raftMatchIndex[self._peers[peer]] = 0

    def step_down(self, term: int) -> None:
        """Become a follower without a leader in ``term``, which may be the current one."""
        if term > self.term():
            self._SyncObj__setCurrentTerm(term, None)
        self._SyncObj__setState(_FOLLOWER)
        self._SyncObj__raftLeader = None

    def restored(self, index: int) -> None:
        """The state machine was loaded with the state after ``index``."""
        self._SyncObj__raftLastApplied = index
        self._SyncObj__raftCommitIndex = max(index, self.commit_index())
        self._SyncObj__raftLog.setRaftCommitIndex(self._SyncObj__raftCommitIndex)
        waiting = self._SyncObj__commandsWaitingCommit
        for passed in [each for each in waiting if each <= index]:
            for _, decided in waiting.pop(passed):
                decided(None, UNKNOWN_OUTCOME)
