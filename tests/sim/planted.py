"""Planted bugs that the simulator must find, each in one part of the product."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from typing import Any

from msgspec.structs import replace

from caserver.server.acl.permissions import Caller
from caserver.server.operations.ca import SignLeaves
from caserver.server.operations.request import Answer, Request
from caserver.server.raft.engine import Engine
from caserver.server.raft.messages import AppendReply, ConfirmLeader, Vote
from caserver.server.raft.ports import ChangeAnswer, Committed, Leadership, Outcome, RemoveServer, Verdict
from caserver.server.raft.storage.data_dir import DataDir
from caserver.server.raft.storage.journal import Journal, Truncated
from caserver.server.raft.storage.snapshot_file import Snapshot
from caserver.server.replication.log import Log
from caserver.server.state.machine.apply import apply
from caserver.server.state.machine.codec import encode_state
from caserver.server.state.machine.removals import removals_of
from caserver.server.state.machine.state_machine import CAStateMachine
from caserver.server.state.stored.commands import Command, IssueLeaves
from caserver.server.state.stored.model import CAState, PendingCleanup
from caserver.server.state.stored.results import Result
from tests.sim.node import Life, Parts, SimLog

PLANTED_TEXT = "planted"  # of the exceptions


class _VotesUnsynced(Journal):
    """Flushes term and vote only with the next entry."""

    def setCurrentTerm(self, term: int, vote: str | None) -> None:  # noqa: N802
        self._voting = True
        super().setCurrentTerm(term, vote)
        self._voting = False

    def sync(self) -> None:
        entries = self._contents.entries
        written = getattr(self, "_written", None)
        if self._pending and written == (len(entries), self.last):
            return  # only votes are new
        super().sync()
        self._written = (len(entries), self.last)


class _DeletesImmediately(Journal):
    """Deletes entries immediately when pysyncobj asks for it, like pysyncobj's own journals."""

    def deleteEntriesFrom(self, position: int) -> None:  # noqa: N802
        entries = self._contents.entries
        if position < len(entries):
            self._pending.append(Truncated(entries[position][1]))
            del entries[position:]


def _with_journal(kind: type[Journal]) -> Parts:
    class Broken(DataDir):
        def load(self, *, on_fault: Callable[[OSError], None]) -> tuple[Journal, Snapshot | None]:
            snapshot = self.snapshots.load()
            journal = kind(self._disk, keys=self._keys, owner=self.marker.owner, on_fault=on_fault)
            journal.align(None if snapshot is None else (snapshot.previous, snapshot.last))
            return journal, snapshot

    return Parts(data_dir=Broken)


def _reads_without_quorum(engine: Engine) -> None:
    """A leader serves consistent reads without a quorum."""
    reads: Any = engine._reads
    asked = reads.run

    def run() -> None:
        if engine._core.is_leader():
            waiting, reads._waiting = reads._waiting, []
            for done in waiting:
                done(None)
        asked()

    reads.run = run


def _counts_stale_answers(engine: Engine) -> None:
    """A leader counts acknowledgements of an earlier term, as pysyncobj does."""
    believe = engine._handlers[AppendReply]

    def of_this_term(peer: str, reply: AppendReply) -> None:
        believe(peer, AppendReply(engine._core.term(), reply.next_index, reply.success, reply.reset))

    engine._handlers[AppendReply] = of_this_term


def _counts_votes_twice(engine: Engine) -> None:
    """A candidate counts every vote that arrives, as pysyncobj does."""
    believe = engine._handlers[Vote]

    def recount(peer: str, vote: Vote) -> None:
        engine._elections._votes_seen.clear()
        believe(peer, vote)

    engine._handlers[Vote] = recount


def _changes_before_its_term(engine: Engine) -> None:
    """A new leader changes the servers before an entry of its term is committed, as in the first description of Raft."""
    core, members, reads = engine._core, engine.members, engine._reads
    ask = reads.run

    def run() -> None:
        ask()
        if engine._changes._attempts and core.is_leader() and not core.term_applied():
            reads.last_round += 1  # reads still wait; only changes get their confirmations
            for peer in members.peers:
                engine._outbox.send(peer, ConfirmLeader(core.term(), reads.last_round))

    reads.run = run  # type: ignore[method-assign]
    members.is_settled = lambda: core.commit_index() >= members.configuration.index  # type: ignore[method-assign]


def _changes_two_at_once(engine: Engine) -> None:
    """A leader begins a change before the former one is committed."""
    engine.members.is_settled = engine._core.term_applied  # type: ignore[method-assign]


def _lists_without_a_vote(engine: Engine) -> None:
    """A leader lists a new server without waiting for it."""
    changes: Any = engine._changes
    against = changes._against_adding

    def without_waiting(*args: object) -> ChangeAnswer | None:
        answer: ChangeAnswer | None = against(*args)
        return None if answer is not None and answer.verdict is Verdict.WAITING else answer

    changes._against_adding = without_waiting


def _removes_blindly(engine: Engine) -> None:
    """A leader removes a server although the rest may have no majority."""
    changes: Any = engine._changes
    decide = changes._answer

    def blindly(attempt: Any, *args: object) -> ChangeAnswer | None:
        answer: ChangeAnswer | None = decide(attempt, *args)
        is_refused = answer is not None and answer.verdict is Verdict.NO_MAJORITY
        return None if is_refused and isinstance(attempt.change, RemoveServer) else answer

    changes._answer = blindly


class _DropsARoot(CAStateMachine):
    """Forgets rotated-out roots in its snapshots."""

    def dump(self) -> Iterator[bytes]:
        active = tuple(root for root in self.state.roots if root.active)
        return encode_state(replace(self.state, roots=active))


class _ForgetsBars(CAStateMachine):
    """Takes the bars from the snapshot of a restore."""

    def apply(self, command: bytes) -> Result:
        before, result = self.state, super().apply(command)
        if self.state.restored_index != before.restored_index and self.state.removals:
            bars = removals_of(before.restoring.state).bars
            self.state = replace(self.state, removals=replace(self.state.removals, bars=bars))
        return result


class _SignsEarly:
    """Reports a booking as committed when it is proposed, so that leaves are signed too early."""

    def __init__(self, log: SimLog) -> None:
        self._log = log

    @property
    def state(self) -> CAState:
        return self._log.state

    @property
    def leadership(self) -> Leadership:
        return self._log.leadership

    async def propose(self, command: Command, *, deadline: float = 5.0) -> Outcome[Result]:
        if not isinstance(command, IssueLeaves):
            return await self._log.propose(command, deadline=deadline)
        self._log.life.setting.loop.create_task(self._log.propose(command, deadline=deadline))
        return Committed(apply(self._log.state, command)[1])

    async def barrier(self, *, deadline: float = 5.0) -> None:
        await self._log.barrier(deadline=deadline)

    async def changed(self, select: Callable[[CAState, Leadership], Any], seen: Any) -> Any:
        return await self._log.changed(select, seen)


def _signing_early(log: SimLog) -> Log:
    return _SignsEarly(log)


class _FailsAtBooking(_SignsEarly):
    """Raises an unexpected exception at the third booking. The server logs it and continues."""

    def __init__(self, log: SimLog) -> None:
        super().__init__(log)
        self._booked = 0

    async def propose(self, command: Command, *, deadline: float = 5.0) -> Outcome[Result]:
        self._booked += isinstance(command, IssueLeaves)
        if self._booked == 3:
            raise LookupError(PLANTED_TEXT)
        return await self._log.propose(command, deadline=deadline)


def _failing_at_booking(log: SimLog) -> Log:
    return _FailsAtBooking(log)


def _destroys_the_former_key(life: Life) -> None:
    """The cleanup after a rotation destroys the key of the former root, which ``undo`` needs."""
    cleanups: Any = life.authority._cleanups
    remove = cleanups._remove

    async def with_key(state: CAState, cleanup: PendingCleanup) -> None:
        if name := cleanup.configuration.key_name:
            await cleanups._keys.device(name).destroy(name)
        await remove(state, cleanup)

    cleanups._remove = with_key


def _destroys_no_key(life: Life) -> None:
    """A cleanup ends without destroying its key."""
    cleanups: Any = life.authority._cleanups
    remove = cleanups._remove
    cleanups._remove = lambda state, cleanup: asyncio.sleep(0) if cleanup.destroys else remove(state, cleanup)


def _destroys_inherited_keys(life: Life) -> None:
    """A cluster takes the keys that came with a backup for its own."""
    cleanups: Any = life.authority._cleanups
    cleanups._is_left_to_operator = lambda _state, _cleanup: False


def _leads_without_a_device(life: Life) -> None:
    """A leader that cannot sign keeps the leadership."""
    reach: Any = life.authority._reach
    reach._transfer = lambda _name: asyncio.sleep(0, result=False)


async def _raise_later() -> None:
    raise LookupError(PLANTED_TEXT)


def _raise() -> None:
    raise LookupError(PLANTED_TEXT)


def _in_a_request(life: Life) -> None:
    async def leaf(*_: object, **__: object) -> None:
        await _raise_later()

    life.leaf_cache.leaf = leaf  # type: ignore[assignment]


def _at_the_leader(life: Life) -> None:
    execute = life.dispatcher.execute

    async def trip(caller: Caller, request: Request[Any]) -> Answer:
        if isinstance(request, SignLeaves):
            await _raise_later()
        return await execute(caller, request)

    life.dispatcher.execute = trip  # type: ignore[method-assign]


def _in_a_background_task(life: Life) -> None:
    life.setting.loop.call_later(0.1, lambda: life.setting.loop.create_task(_raise_later()))


def _in_an_ignored_task(life: Life) -> None:
    async def ignore() -> None:
        await asyncio.gather(_raise_later(), return_exceptions=True)

    life.setting.loop.call_later(0.1, lambda: life.setting.loop.create_task(ignore()))


def _in_a_callback(life: Life) -> None:
    life.setting.loop.call_later(0.1, _raise)


def _end_background_work(life: Life) -> None:
    async def end() -> None:
        await asyncio.sleep(0.1)

    life._supervise("part", end())


PLANTED: dict[str, Parts] = {
    "a journal that forgets to sync before a vote": _with_journal(_VotesUnsynced),
    "a journal that deletes entries when pysyncobj asks for it": _with_journal(_DeletesImmediately),
    "a leader that signs before the commit": Parts(log_of_authority=_signing_early),
    "a snapshot that drops a root": Parts(machine=_DropsARoot),
    "a barrier without a quorum": Parts(change_engine=_reads_without_quorum),
    "a leader that counts answers of an earlier term": Parts(change_engine=_counts_stale_answers),
    "a candidate that counts a vote twice": Parts(change_engine=_counts_votes_twice),
}

PLANTED_IN_CHANGES: dict[str, Parts] = {
    "servers changed before the term has begun": Parts(change_engine=_changes_before_its_term),
    "two changes at once": Parts(change_engine=_changes_two_at_once),
    "a listed server without a vote": Parts(change_engine=_lists_without_a_vote),
    "removal without a look at the others": Parts(change_engine=_removes_blindly),
}

PLANTED_IN_MACHINES: dict[str, Parts] = {"a restore that forgets bars": Parts(machine=_ForgetsBars)}

PLANTED_IN_HSM: dict[str, Parts] = {
    "a cleanup that destroys the former key": Parts(change_life=_destroys_the_former_key),
    "a cleanup that destroys no key": Parts(change_life=_destroys_no_key),
    "a cleanup that destroys an inherited key": Parts(change_life=_destroys_inherited_keys),
    "a leader that stays without its device": Parts(change_life=_leads_without_a_device),
}

DEFECTS: dict[str, Parts] = {
    "in a request of a client": Parts(change_life=_in_a_request),
    "at the leader of a forwarded request": Parts(change_life=_at_the_leader),
    "in a background task": Parts(change_life=_in_a_background_task),
    "in a task whose result is ignored": Parts(change_life=_in_an_ignored_task),
    "in a callback": Parts(change_life=_in_a_callback),
    "in a place that logs it and continues": Parts(log_of_authority=_failing_at_booking),
}
ENDS = Parts(change_life=_end_background_work)
