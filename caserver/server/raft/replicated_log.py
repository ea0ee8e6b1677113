"""Drives one ``Engine`` on the running loop and offers the log to callers.

All messages, proposals and barriers of one turn of the loop share one tick of the engine, and so one flush of the journal.
An exception of the engine ends the log: it sends nothing more, tells every caller that the outcome is unknown, and
``failed`` carries the reason.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import structlog
from msgspec.structs import replace

from caserver.common.environment import Clock, Workers
from caserver.errors import NotLeader, Unavailable
from caserver.server.raft.compaction import Draft
from caserver.server.raft.engine import Engine, Proposal
from caserver.server.raft.mailbox import Answers, settle
from caserver.server.raft.messages import Message, Network, Stage
from caserver.server.raft.ports import (
    ChangeOutcome,
    Leadership,
    NotCommitted,
    Outcome,
    OutcomeUnknown,
    ServerChange,
    StateMachine,
)
from caserver.server.raft.status import RaftStatus

_log = structlog.get_logger("caserver.raft.replicated_log")
_OBSTACLE_AFTER, _OBSTACLE_EVERY = 5.0, 30.0  # seconds until a new cluster that does not form is logged
_REFRESH_EVERY = 0.05  # seconds between two updates of the times in ``leadership``
_STOPPED = "this Raft server has stopped"
_STAGES = {
    Stage.EMPTY: "data_dir is empty",
    Stage.LEARNER: "this server is new, or its log was lost; it catches up first",
    Stage.FORMING: "every listed server is new",
    Stage.MEMBER: "the log of this server has entries",
}


_DIFFERENT = object()  # callers of one selector have seen different values


@dataclass(slots=True, eq=False)
class _Callers:
    """Callers that wait for a change of the same selected value."""

    seen: Any  # the value that all of them have seen, or _DIFFERENT
    waiting: dict[asyncio.Future[Any], Any] = field(default_factory=dict)  # with the value that each has seen


class Watchers[State]:
    """Callers on one loop that wait for a change.

    A change of the state that leaves a selected value as it is costs the same for one caller and for thousands.
    """

    def __init__(self, read: Callable[[], tuple[State, Leadership]]) -> None:
        self._read = read
        self._callers: dict[Callable[[State, Leadership], Any], _Callers] = {}

    async def changed[Selected](self, select: Callable[[State, Leadership], Selected], seen: Selected) -> Selected:
        """Wait until ``select(state, leadership) != seen`` and return the new value."""
        future: asyncio.Future[Selected] = asyncio.get_running_loop().create_future()
        callers = self._callers.setdefault(select, _Callers(seen))
        if callers.seen != seen:
            callers.seen = _DIFFERENT
        callers.waiting[future] = seen
        try:
            value = select(*self._read())  # after the registration, or a change in between would be missed
            if value != seen:
                return value
            return await future
        finally:
            del callers.waiting[future]
            if not callers.waiting:
                del self._callers[select]

    def __bool__(self) -> bool:
        """Whether anybody waits; may be asked from another thread, after the change."""
        return bool(self._callers)

    def notify(self) -> None:
        """Wake the callers whose selected value has changed."""
        now = self._read()
        for select, callers in tuple(self._callers.items()):
            try:
                value = select(*now)
            except Exception as exc:  # noqa: BLE001 - a defect of one selector concerns only its own callers
                for future in tuple(callers.waiting):
                    if not future.done():
                        future.set_exception(exc)
                continue
            if value == callers.seen:
                continue
            for future, seen in tuple(callers.waiting.items()):
                if value != seen:
                    settle(future, value)
            callers.seen = value  # of those that still wait


class ReplicatedLog[Command, State, Result]:
    """The log on its own loop, where it is made, started and used. Any thread may read ``state`` and ``leadership``."""

    def __init__(
        self,
        machine: StateMachine[Command, State, Result],
        *,
        clock: Clock,
        workers: Workers,
        on_change: Callable[[], None] = lambda: None,
    ) -> None:
        """``on_change`` is called on the loop after each turn that changed state or leadership."""
        self._machine, self._clock, self._workers, self._on_change = machine, clock, workers, on_change
        self._loop = asyncio.get_running_loop()
        self.failed: asyncio.Future[None] = self._loop.create_future()
        self._engine: Engine | None = None  # None before ``start`` and after ``stop``
        self._network: Network | None = None
        self._before_change: Callable[[], None] = lambda: None
        self._stopped = False
        self._turn_soon: asyncio.Handle | None = None
        self._is_due = False  # a message needs a turn
        self._alarm: asyncio.TimerHandle | None = None
        self._alarm_at = 0.0  # monotonic
        self._compaction: asyncio.Task[None] | None = None
        self._obstacle_due = clock.monotonic() + _OBSTACLE_AFTER
        self._has_vote: bool | None = None  # as logged
        self._answers = Answers(self._loop)
        self.leadership = Leadership(node="", leader=None, term=0, is_leader=False)  # as of the last turn
        self._leadership_key: Hashable = None
        self._refresh_due = 0.0
        self._published: State = machine.state
        self._watchers: Watchers[State] = Watchers(lambda: (self.state, self.leadership))

    def start(self, engine: Engine, network: Network, *, before_change: Callable[[], None] = lambda: None) -> None:
        """Drive ``engine``, whose messages ``network`` carries; the first tick is done on return.

        ``before_change`` is called before anybody sees a changed state; if it raises, the log fails.
        """
        self._network, self._before_change = network, before_change
        if not self._stopped:
            self._engine = engine
            self._turn()

    # -- callers

    @property
    def state(self) -> State:
        """The state after the last applied command."""
        return self._machine.state

    async def changed[Selected](self, select: Callable[[State, Leadership], Selected], seen: Selected) -> Selected:
        """Wait until ``select(state, leadership) != seen``; ``select`` is pure and module-level."""
        return await self._watchers.changed(select, seen)

    async def propose(self, command: Command, *, deadline: float = 5.0) -> Outcome[Result]:
        """Replicate one command and return its outcome after at most ``deadline`` seconds."""
        future = self._answers.expect(deadline, partial(unconfirmed_command, deadline))
        proposal = Proposal(self._machine.encode(command), partial(settle, future))
        self.submit(proposal)
        try:
            return await future
        finally:
            proposal.withdrawn = True
            self._answers.forget(future)

    def submit(self, proposal: Proposal) -> None:
        """Replicate one command; ``proposal.done`` gets the outcome, maybe at once, or never if the log stops."""
        if self._engine is None:
            proposal.done(NotCommitted(_STOPPED))
        else:
            self._engine.propose(proposal)
            self._request_turn()

    async def barrier(self, *, deadline: float = 5.0) -> None:
        """Return once ``state`` holds everything committed before the call; NotLeader if leadership cannot be proven."""
        future = self._answers.expect(deadline, partial(unconfirmed_leader, deadline))
        self.submit_barrier(partial(settle, future))
        try:
            reason = await future
        finally:
            self._answers.forget(future)
        if reason is not None:
            raise NotLeader(reason)

    def submit_barrier(self, done: Callable[[str | None], None]) -> None:
        """Call ``done`` with None, or with the reason why leadership cannot be proven; never if the log stops."""
        if self._engine is None:
            done(_STOPPED)
        else:
            self._engine.barrier(done)
            self._request_turn()

    def announce(self) -> None:
        """Tell the followers soon of all commits so far."""
        if self._engine is not None and self._engine.announce():
            self._request_turn()

    async def transfer_leadership(self, to: str | None = None, *, deadline: float = 5.0) -> bool:
        """Hand leadership to ``to`` or to the peer with the longest log; whether another server leads in time."""
        engine = self._engine
        if engine is None or not engine.transfer(to):
            return False
        self._publish(engine)  # clears ``fresh_until`` before another server can become leader
        self._request_turn()
        own: str | None = self.leadership.node
        seen = own
        try:
            async with asyncio.timeout(deadline):
                while seen in {own, None}:
                    seen = await self.changed(_leader, seen)
                    if seen == own:
                        return False  # elected again: the other server did not get the votes
        except TimeoutError:
            return False
        return True

    async def change_servers(self, change: ServerChange, *, deadline: float = 5.0) -> ChangeOutcome:
        """Make one attempt to add or remove a server. ``deadline`` begins after the attempt, which takes an election timeout."""
        if self._engine is None:
            return NotCommitted(_STOPPED)
        future: asyncio.Future[ChangeOutcome] = self._answers.expect(
            deadline + self._engine.timing.timeout_max,
            lambda reason: OutcomeUnknown(reason or "no majority confirmed the change in time"),
        )
        self._act(lambda engine: engine.change_servers(change, partial(settle, future)))
        self._request_turn()
        try:
            return await future
        finally:
            self._answers.forget(future)

    def status(self) -> RaftStatus:
        """Return figures for operators."""
        if self._engine is None:
            raise Unavailable(_STOPPED)
        return replace(self._engine.status(), queue=len(self._answers))

    # -- network; these never raise

    def take(self, peer: str, message: Message) -> None:
        """Take one of several messages; ``turn_now`` must follow the last one."""
        try:
            if self._engine is not None and self._engine.receive(peer, message):
                self._is_due = True
        except Exception as exc:  # noqa: BLE001 - after any exception the server must stop
            self.fail(exc)

    def link(self, peer: str, up: bool) -> None:  # noqa: FBT001 - the network's callback
        """A link came up or went down."""
        self._act(lambda engine: engine.link(peer, up=up))
        self._request_turn()

    def compact(self) -> None:
        """Begin a snapshot of the applied state, unless the newest one is up to date."""
        self.act(lambda engine: engine.compaction.compact())

    def act(self, act: Callable[[Engine], None]) -> None:
        """Change the engine or its files between two turns; an exception stops the log."""
        self._act(act)
        self._request_turn()

    # -- driving

    def turn_now(self) -> None:
        """Run the requested turn now instead of at the end of this turn of the loop."""
        if self._is_due or self._turn_soon is not None:
            self._turn()

    def _request_turn(self) -> None:
        if self._turn_soon is None:
            self._turn_soon = self._loop.call_soon(self._turn)

    def _turn(self) -> None:
        self._is_due = False
        if self._turn_soon is not None:
            self._turn_soon.cancel()
            self._turn_soon = None
        engine = self._engine
        if engine is None or not self._act(Engine.tick):
            return
        self._set_alarm(engine.next_wakeup())
        draft = engine.compaction.draft
        if draft is not None and self._compaction is None:
            self._compaction = self._loop.create_task(self._compact(engine, draft))
        self._publish(engine)

    def _act(self, act: Callable[[Engine], None]) -> bool:
        """Let the engine act; False if it is stopped or fails."""
        if self._engine is None:
            return False
        try:
            act(self._engine)
        except Exception as exc:  # noqa: BLE001 - after any exception the server must stop
            self.fail(exc)
            return False
        return True

    def _set_alarm(self, at: float) -> None:
        """Turn again at ``at`` or earlier. Mostly the present alarm comes first and stays."""
        if self._alarm is not None and self._alarm_at <= at:
            return
        if self._alarm is not None:
            self._alarm.cancel()
        self._alarm_at = at
        self._alarm = self._loop.call_later(max(0.0, at - self._clock.monotonic()), self._ring)

    def _ring(self) -> None:
        self._alarm = None
        if self._engine is None:
            return
        due = self._engine.next_wakeup()
        if due > self._clock.monotonic():
            self._set_alarm(due)
        else:
            self._turn()

    def _publish(self, engine: Engine) -> None:
        """Show a changed state or leadership to everybody."""
        state, key, now = self._machine.state, engine.leadership_key(), self._clock.monotonic()
        changed = state is not self._published
        if changed and not self._act(lambda _: self._before_change()):
            return
        self._published = state
        if key != self._leadership_key or now >= self._refresh_due:
            self._leadership_key, self._refresh_due = key, now + _REFRESH_EVERY
            changed |= self._refresh(engine)
            self._log_vote(engine)
        if changed:
            self._watchers.notify()
            self._on_change()

    def _refresh(self, engine: Engine) -> bool:
        """Replace ``leadership``; return whether more than its times has changed."""
        before = self.leadership
        leadership = self.leadership = engine.leadership()
        if leadership != before:
            leader, leads = leadership.leader, leadership.is_leader
            if (leader, leads) != (before.leader, before.is_leader):
                _log.info("leadership changed", leader=leader, term=leadership.term, is_leader=leads)
            if leadership.list_index != before.list_index:
                _log.info("the list of servers changed", servers=", ".join(leadership.servers))
            engine.vitals.wins += leadership.is_leader and not before.is_leader
            engine.vitals.leader_changes += leadership.leader not in {None, before.leader}
        return leadership != before or (leadership.peers, leadership.keys) != (before.peers, before.keys)

    def _log_vote(self, engine: Engine) -> None:
        has_vote = engine.members.has_vote
        if has_vote is not self._has_vote and not engine.members.is_removed:
            self._has_vote = has_vote
            event = "this server has a vote" if has_vote else "this server has no vote yet"
            stage = engine.members.stage
            imported = stage in {Stage.EMPTY, Stage.FORMING} and engine.members.snapshot_index
            _log.info(event, reason="data_dir was imported or migrated" if imported else _STAGES[stage])
        if self._clock.monotonic() >= self._obstacle_due:
            self._obstacle_due = self._clock.monotonic() + _OBSTACLE_EVERY
            obstacle = self.leadership.obstacle
            if obstacle is not None:
                _log.warning("the new cluster has no leader yet", reason=obstacle.text)

    # -- compaction

    async def _compact(self, engine: Engine, draft: Draft) -> None:
        """Make a snapshot between turns, and write its file in a worker."""
        compaction = engine.compaction
        try:
            while draft.advance():
                await self._clock.sleep(0)
                if self._stopped or compaction.draft is not draft:
                    return  # the leader's snapshot replaced this one
            draft.writing = True
            await self._workers.run(compaction.write, draft)
            if self._act(lambda _: compaction.finish(draft)):
                _log.info("wrote a snapshot", index=draft.index, bytes=draft.size)
        except Exception as exc:  # noqa: BLE001 - after any exception the server must stop
            self.fail(exc)
        finally:
            self._compaction = None

    async def wait_compacted(self) -> None:
        """Return when no snapshot is being written."""
        if self._compaction is not None:
            await asyncio.wait([self._compaction])

    # -- the end

    def fail(self, exc: Exception) -> None:
        """Stop for good; ``failed`` carries the reason."""
        if self._stopped:
            return
        _log.critical("the replicated log failed; this server stops", error=str(exc), kind=type(exc).__name__)
        self.stop("this Raft server has failed")
        if not self.failed.done():
            self.failed.set_exception(exc)

    def stop(self, reason: str = _STOPPED) -> None:
        """Send nothing more and answer all waiting callers. Does not flush the journal."""
        if self._stopped:
            return
        self._stopped, self._engine = True, None
        if self._alarm is not None:
            self._alarm.cancel()
        if self._network is not None:
            self._network.close()
        self._answers.give_up_all(reason)
        node, term = self.leadership.node, self.leadership.term
        self.leadership = Leadership(node=node, leader=None, term=term, is_leader=False)
        self._watchers.notify()
        self._on_change()


def _leader(_: object, leadership: Leadership) -> str | None:
    return leadership.leader


def unconfirmed_command(deadline: float, reason: str | None) -> Outcome[Any]:
    """Return the outcome of a command without an answer; ``reason`` if the log has stopped."""
    return OutcomeUnknown(reason or f"no majority confirmed the command within {deadline:g} s")


def unconfirmed_leader(deadline: float, reason: str | None) -> str | None:
    """Return why a barrier without an answer failed."""
    return reason or f"no majority confirmed the leadership of this server within {deadline:g} s"
