"""The thread that Raft runs on, with an event loop of its own, so that no request delays a heartbeat.

Step 7 of a leaf: replicate the command.

``RaftThread`` offers the replicated log to the main loop. Calls and answers cross between the loops through mailboxes.
"""

from __future__ import annotations

import asyncio
import sys
import threading
from collections.abc import Callable, Coroutine, Mapping
from functools import partial
from pathlib import Path
from typing import Any

import structlog
from msgspec import Struct, field
from msgspec.structs import replace

from caserver.common.environment import Clock, Entropy, InlineWorkers, release
from caserver.common.net.listening import CannotListen
from caserver.common.workers import ThreadWorkers
from caserver.errors import Corrupt, NotLeader, Unavailable
from caserver.health.codes import usual_remedy
from caserver.server.internode.addresses import AddressBook, ServerAddress
from caserver.server.internode.membership import FIRST_FRAMES, Membership
from caserver.server.keys.raft_keys import RaftKeys
from caserver.server.raft.elections import Timing
from caserver.server.raft.engine import SNAPSHOT_EVERY, Engine, Proposal
from caserver.server.raft.links.streams import Address, Streams
from caserver.server.raft.mailbox import Answers, Mailbox, settle
from caserver.server.raft.messages import Message
from caserver.server.raft.ports import (
    ChangeOutcome,
    Leadership,
    NotCommitted,
    Outcome,
    OutcomeUnknown,
    Seals,
    ServerChange,
    StateMachine,
)
from caserver.server.raft.replicated_log import ReplicatedLog, Watchers, unconfirmed_command, unconfirmed_leader
from caserver.server.raft.status import RaftStatus
from caserver.server.raft.storage.data_dir import DataDir
from caserver.server.raft.storage.disk import MemoryDisk, PosixDisk
from caserver.server.raft.storage.file_names import LIVE_FILES
from caserver.server.raft.storage.journal import Journal
from caserver.server.raft.stored_keys import UPDATE_SECONDS, StoredKeys
from caserver.server.state.stored.level_numbers import FIRST_LEVEL

_Disk = PosixDisk | MemoryDisk

_STOPPED = "this Raft server has stopped"
# After each system call the Raft thread waits for the interpreter, up to this long while the main thread computes. A round
# of a leader makes half a dozen of them; with the default of 5 ms they would take as long as a heartbeat.
_SWITCH_SECONDS = 0.0005
_WRITING_SECONDS = 0.02  # between two looks at a snapshot that is being written
_GRACE_SECONDS = 1.0  # an answer may arrive so much later than its deadline, because it comes from another loop

_log = structlog.get_logger("caserver.raft.thread")


class RaftSettings(Struct, frozen=True):
    """Settings of one server."""

    node: str
    # The ``peer`` blocks; with none, the server does not listen.
    peers: Mapping[str, ServerAddress] = field(default_factory=dict)
    bind: Address = ("127.0.0.1", 8300)
    multiplier: float = 3.0  # of the election timeout (0.3 to 0.6 s) and the heartbeat (60 ms)
    data_dir: Path | None = None  # None: memory only
    rejoin: bool = False  # the log of this server is lost; it catches up from the others
    join_existing: bool = False  # the same, but only for a data directory without data
    snapshot_every: int = SNAPSHOT_EVERY
    frames: int = FIRST_FRAMES  # version of forwarded requests; peers with another one are refused


class _NoNetwork:
    """The network of a single server."""

    def send(self, peer: str, message: Message) -> bool:
        """There are no peers."""
        return False

    def close(self) -> None:
        """Nothing to close."""


class RaftThread[Command, State, Result]:
    """The replicated log for the main loop. All methods belong to the loop that called ``start``."""

    def __init__(
        self,
        settings: RaftSettings,
        machine: StateMachine[Command, State, Result],
        *,
        keys: RaftKeys,
        clock: Clock,
        entropy: Entropy,
        cluster_id: Callable[[State], str | None] = lambda _: None,
        level: Callable[[State], int] = lambda _: FIRST_LEVEL,
        seals: Seals[State] | None = None,
        can_wait: Callable[[object], bool] = lambda _: False,
    ) -> None:
        """``cluster_id`` and ``level`` read those of the cluster from a state; the ID is None until the CA is initialized.

        ``can_wait`` is for the ``Engine``.
        """
        self._settings, self._machine, self._keys = settings, machine, keys
        self._clock, self._entropy, self._cluster_id, self._level = clock, entropy, cluster_id, level
        self._seals: Seals[State] = seals or Seals()
        self._can_wait = can_wait
        self._announced = 0
        self._thread: threading.Thread | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._log: ReplicatedLog[Command, State, Result] | None = None
        self._calls: Mailbox | None = None  # to the Raft loop
        self._answers: Answers | None = None  # from the Raft loop
        self._streams: Streams | None = None
        self._rekey: Callable[[], Coroutine[Any, Any, None]] | None = None
        self._address: Address | None = None
        self._quit: asyncio.Event | None = None
        self._notice_sent = False
        self._closing = False  # the Raft loop takes no calls any more
        self._active_at: float | None = None  # monotonic
        self.lost_files: tuple[str, ...] = ()  # see the port ``Raft``; only the Raft thread sets it
        self._idle = Leadership(node=settings.node, leader=None, term=0, is_leader=False)
        self._watchers: Watchers[State] = Watchers(lambda: (self.state, self.leadership))
        self._main: asyncio.AbstractEventLoop | None = None
        self._ended: asyncio.Future[None] | None = None
        self._fatal: asyncio.Future[None] | None = None

    # -- start and stop

    async def start(self) -> None:
        """Open the data directory and begin; Corrupt or OSError, in words for an operator, if that is impossible."""
        self._main = asyncio.get_running_loop()
        self._answers = Answers(self._main)
        sys.setswitchinterval(min(sys.getswitchinterval(), _SWITCH_SECONDS))
        ready = self._main.create_future()
        self._ended, self._fatal = self._main.create_future(), self._main.create_future()
        self._thread = threading.Thread(target=self._run, args=(ready,), name="raft", daemon=True)
        self._thread.start()
        await ready

    @property
    def fatal(self) -> asyncio.Future[None]:
        """Carries the exception if the Raft thread had to stop by itself; the process must end then."""
        if self._fatal is None:
            raise RuntimeError("the Raft thread is not started")
        return self._fatal

    @property
    def address(self) -> Address | None:
        """The address for peers; None if this server does not listen."""
        return self._address

    def detour_of(self, peer: str) -> str | None:
        """Return the IP address at which a peer has answered while its DNS name failed; None if the name works."""
        return None if self._streams is None else self._streams.detours.get(peer)

    @property
    def silent_for(self) -> float:
        """Seconds since the Raft thread was last seen to work; long if its disk hangs."""
        return 0.0 if self._active_at is None else max(0.0, self._clock.monotonic() - self._active_at)

    async def step_aside(self) -> None:
        """Hand leadership over if this server leads and another can; to be called while it still serves requests."""
        if self.leadership.is_leader and self.leadership.peers:
            await self.transfer_leadership(deadline=Timing.scaled(self._settings.multiplier).timeout_max)

    async def stop(self) -> None:
        """Hand leadership over if this server leads, then end the thread; waits for both."""
        if self._thread is None or self._ended is None:
            return
        await self.step_aside()
        if self._loop is not None and self._quit is not None and not self._ended.done():
            self._loop.call_soon_threadsafe(self._quit.set)
        await self._ended
        self._thread.join()

    # -- the log

    @property
    def state(self) -> State:
        """The state after the last applied command, an immutable value."""
        return self._machine.state

    @property
    def leadership(self) -> Leadership:
        """The leader as this server knows it."""
        return self._idle if self._log is None else self._log.leadership

    async def changed[Selected](self, select: Callable[[State, Leadership], Selected], seen: Selected) -> Selected:
        """Wait until ``select(state, leadership) != seen``, return the new value; ``select`` is module-level and pure."""
        return await self._watchers.changed(select, seen)

    async def propose(self, command: Command, *, deadline: float = 5.0) -> Outcome[Result]:
        """Replicate one command and return its outcome after at most ``deadline`` seconds."""
        log, calls, answers = self._log, self._calls, self._answers
        if log is None or calls is None or answers is None or self._is_over():
            return NotCommitted(_STOPPED)
        future = answers.expect(deadline, partial(unconfirmed_command, deadline))
        proposal = Proposal(self._machine.encode(command), partial(answers.put, settle, future))
        calls.put(log.submit, proposal)
        try:
            return await future
        finally:
            proposal.withdrawn = True
            answers.forget(future)

    async def barrier(self, *, deadline: float = 5.0) -> None:
        """Return once ``state`` holds everything committed before the call; NotLeader if leadership cannot be proven."""
        log, calls, answers = self._log, self._calls, self._answers
        if log is None or calls is None or answers is None or self._is_over():
            raise NotLeader(_STOPPED)
        future = answers.expect(deadline, partial(unconfirmed_leader, deadline))
        calls.put(log.submit_barrier, partial(answers.put, settle, future))
        try:
            reason = await future
        finally:
            answers.forget(future)
        if reason is not None:
            raise NotLeader(reason)

    def announce(self, index: int) -> None:
        """Tell the followers soon of all commits so far; ``index`` is that of the state, and saves repeated calls."""
        if self._log is not None and self._calls is not None and index != self._announced:
            self._announced = index
            self._calls.put(self._log.announce)

    async def transfer_leadership(self, to: str | None = None, *, deadline: float = 5.0) -> bool:
        """Hand leadership to ``to`` or to the peer with the longest log; whether another server leads now."""
        if self._log is None or self._is_over():
            return False
        try:
            return await self._on_raft_loop(self._log.transfer_leadership(to, deadline=deadline), deadline)
        except TimeoutError:
            return False

    async def change_servers(self, change: ServerChange, *, deadline: float = 5.0) -> ChangeOutcome:
        """Make one attempt to add or remove a server, as ``ReplicatedLog.change_servers``."""
        if self._log is None or self._is_over():
            return NotCommitted(_STOPPED)
        longest = deadline + Timing.scaled(self._settings.multiplier).timeout_max
        try:
            return await self._on_raft_loop(self._log.change_servers(change, deadline=deadline), longest)
        except TimeoutError:
            return OutcomeUnknown("the Raft thread did not answer in time")

    async def rekey(self) -> None:
        """Follow a change of the cluster secrets: in the files, in the links and in the report of keys. A failure stops the log."""
        if self._rekey is not None and self._loop is not None and not self._is_over():
            await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(self._rekey(), self._loop))

    async def status(self) -> RaftStatus:
        """Return figures for operators; Unavailable if the Raft thread has ended or does not answer."""
        if self._log is None or self._is_over():
            raise Unavailable(_STOPPED)
        try:
            status = await self._on_raft_loop(self._status(self._log), 0.0)
        except TimeoutError as exc:
            raise Unavailable("the Raft thread did not answer in time") from exc
        return replace(status, queue=len(self._answers or ()))

    async def _status(self, log: ReplicatedLog[Command, State, Result]) -> RaftStatus:
        status = replace(log.status(), release=release())
        streams = self._streams
        if streams is None:
            return status
        releases = status.leadership.releases
        peers = {
            name: replace(peer, release=releases[name].version) if peer.connected else peer
            for name, peer in status.peers.items()
        }
        return replace(status, peers=peers, links=dict(streams.counts))

    def _is_over(self) -> bool:
        return self._closing or self._ended is None or self._ended.done()

    async def _on_raft_loop[T](self, work: Coroutine[Any, Any, T], deadline: float) -> T:
        """Run ``work`` on the Raft loop; TimeoutError if it takes longer than ``deadline`` and the grace time."""
        if self._loop is None:
            raise RuntimeError("the Raft thread is not started")
        async with asyncio.timeout(deadline + _GRACE_SECONDS):
            return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work, self._loop))

    def _wake_watchers(self) -> None:
        self._notice_sent = False  # first: any later change sends another notice
        self._watchers.notify()

    # -- on the Raft thread

    def _run(self, ready: asyncio.Future[None]) -> None:
        failure: Exception | None = None
        try:
            asyncio.run(self._serve(ready))
        except Exception as exc:  # noqa: BLE001 - the main loop handles it
            failure = exc
        self._call_main(self._end, ready, failure)

    def _end(self, ready: asyncio.Future[None], failure: Exception | None) -> None:
        if failure is not None and not ready.done():
            ready.set_exception(failure)
        elif failure is not None and not self.fatal.done():
            self.fatal.set_exception(failure)
        if self._ended is not None:
            settle(self._ended, None)
        if self._answers is not None:
            self._answers.give_up_all(_STOPPED)
        self._watchers.notify()

    def _call_main(self, call: Callable[..., None], *args: object) -> None:
        if self._main is not None and not self._main.is_closed():
            self._main.call_soon_threadsafe(call, *args)

    def _notice_change(self) -> None:
        if self._watchers and self._answers is not None and not self._notice_sent:
            self._notice_sent = True
            self._answers.put(self._wake_watchers)

    async def _serve(self, ready: asyncio.Future[None]) -> None:
        settings = self._settings
        self._loop, self._quit = asyncio.get_running_loop(), asyncio.Event()
        disk = MemoryDisk() if settings.data_dir is None else PosixDisk(settings.data_dir)
        workers = InlineWorkers() if settings.data_dir is None else ThreadWorkers(1)
        try:
            names = {settings.node, *settings.peers}
            data = DataDir.open(
                disk,
                keys=self._keys.storage,
                node=settings.node,
                names=names,
                rejoin=settings.rejoin,
                join_existing=settings.join_existing,
            )
            log: ReplicatedLog[Command, State, Result] = ReplicatedLog(
                self._machine, clock=self._clock, workers=workers, on_change=self._notice_change
            )
            await self._drive(log, disk, data, ready)
        finally:
            self._closing = True
            if isinstance(workers, ThreadWorkers):
                workers.close()
            disk.close()

    async def _drive(
        self, log: ReplicatedLog[Command, State, Result], disk: _Disk, data: DataDir, ready: asyncio.Future[None]
    ) -> None:
        settings, membership = self._settings, data.membership(on_fault=log.fail)
        membership.frames = settings.frames
        addresses = AddressBook(settings.node, settings.peers)
        streams = self._make_streams(log, addresses, membership)
        journal, snapshot = data.load(on_fault=log.fail)
        network = streams or _NoNetwork()
        engine = Engine(
            node=settings.node,
            addresses=addresses,
            machine=self._machine,
            journal=journal,
            snapshot=snapshot,
            snapshots=data.snapshots,
            marker=data,
            network=network,
            clock=self._clock,
            entropy=self._entropy,
            timing=Timing.scaled(settings.multiplier),
            rejoin=data.marker.rejoining,
            origin=data.marker.origin,
            snapshot_every=settings.snapshot_every,
            seals=self._seals,
            releases=partial(membership.releases, settings.node),
            can_wait=self._can_wait,
        )
        del snapshot  # as large as the stored state
        membership.removals = engine.members
        self._check_blocks(engine.members.servers, is_learner=data.marker.rejoining)
        stored = StoredKeys(engine, journal, self._machine, keys=self._keys.storage, seals=self._seals)
        stored.require_held()
        stored.update()

        def bind() -> None:
            bind_cluster(self._cluster_id(self._machine.state), data, membership, streams)
            bind_level(self._level(self._machine.state), membership, streams)

        async def rekey() -> None:
            while engine.compaction.writing and not log.failed.done():  # on another thread, with the former key
                await self._clock.sleep(_WRITING_SECONDS)
            log.act(lambda _: self._follow_secrets(data, journal, stored))

        self._rekey = rekey
        log.start(engine, network, before_change=bind)
        if log.failed.done():  # its first tick writes the journal anew; no peer may hear of this server if that fails
            log.failed.result()
        if streams is not None:
            streams.is_listed = lambda peer: peer in engine.members.others
            addresses.listens = await self._listen(streams, needed=bool(engine.members.others))
        self._calls = Mailbox(asyncio.get_running_loop(), after=log.turn_now)
        self._log, self._streams = log, streams
        self._call_main(settle, ready, None)
        upkeep = asyncio.get_running_loop().create_task(self._keep_up(log, disk, stored))
        try:
            await self._until_quit(log)
        finally:
            upkeep.cancel()
            log.stop()
            if self._answers is not None:  # now, because a hanging disk may hold up the rest
                self._answers.put(self._answers.give_up_all, _STOPPED)
            await log.wait_compacted()
            if streams is not None:
                await streams.wait_closed()
        journal.finish()

    def _follow_secrets(self, data: DataDir, journal: Journal, stored: StoredKeys[State]) -> None:
        data.rekey(journal)
        stored.hold(self._keys.storage)
        if self._streams is not None:
            self._streams.renew(self._keys.identity(self._settings.node))

    def _check_blocks(self, servers: tuple[str, ...], *, is_learner: bool) -> None:
        node, blocks = self._settings.node, self._settings.peers
        if not blocks and servers != (node,):
            raise Corrupt(f"this server is one of {', '.join(servers)}, but has no `peer` blocks: put them back")
        if blocks and not is_learner and blocks.keys() - {node} != set(servers) - {node}:
            _log.warning(
                "the `peer` blocks differ from the list of servers, which is in force",
                servers=", ".join(servers),
                remedy="correct the blocks; change the list with `caserver cluster add` and `caserver cluster remove`",
            )

    async def _listen(self, streams: Streams, *, needed: bool) -> bool:
        """Return whether this server listens. A single server also runs without."""
        try:
            await streams.start()
        except OSError as exc:
            host, port = self._settings.bind
            reason = f"cannot listen for other servers on {host}:{port}: {exc.strerror or exc}"
            if needed:
                raise CannotListen(exc.errno, reason, self._settings.bind) from exc
            _log.warning("no server can be added", reason=reason)
            return False
        self._address = streams.address
        return True

    def _make_streams(
        self, log: ReplicatedLog[Command, State, Result], addresses: AddressBook, membership: Membership
    ) -> Streams | None:
        settings = self._settings
        if not settings.peers:
            return None

        return Streams(
            settings.node,
            addresses,
            bind=settings.bind,
            identity=self._keys.identity(settings.node),
            membership=membership,
            receive=log.take,
            on_link=log.link,
            process=self._entropy.bytes(8).hex(),
            on_read=log.turn_now,
            on_defect=log.fail,
        )

    async def _keep_up(
        self, log: ReplicatedLog[Command, State, Result], disk: _Disk, stored: StoredKeys[State]
    ) -> None:
        """Show that the thread works, and keep the reports of lost files and of stored keys up to date."""
        try:
            while True:
                self._active_at = self._clock.monotonic()
                self._note_lost(disk.lost(LIVE_FILES))
                if stored.update():
                    log.compact()
                await self._clock.sleep(UPDATE_SECONDS)
        except Exception as exc:  # noqa: BLE001 - after any exception the server must stop
            log.fail(exc)

    def _note_lost(self, files: tuple[str, ...]) -> None:
        former, self.lost_files = self.lost_files, files
        if files and files != former:
            _log.error(
                "files of the data directory are missing or changed",
                data_dir=str(self._settings.data_dir),
                files=", ".join(files),
                remedy=str(usual_remedy("DataLost")),
            )

    async def _until_quit(self, log: ReplicatedLog[Command, State, Result]) -> None:
        """Return when ``stop`` is called; raise the reason if the log fails."""
        if self._quit is None:
            return
        quit_ = self._quit
        log.failed.add_done_callback(lambda _: quit_.set())
        await quit_.wait()
        if log.failed.done():
            log.failed.result()


def bind_cluster(cluster_id: str | None, data: DataDir, membership: Membership, network: Streams | None = None) -> None:
    """Bind this server to its cluster once the cluster's ID is applied; Corrupt if it belongs to another one."""
    if cluster_id is None or cluster_id == membership.cluster_id:
        return
    data.mark_cluster(cluster_id)
    membership.adopt(cluster_id)
    if network is not None:
        network.recheck()


def bind_level(level: int, membership: Membership, network: Streams | None) -> None:
    """Refuse peers that do not know the cluster level, once that level is applied."""
    if level != membership.cluster_level:
        membership.cluster_level = level
        if network is not None:
            network.recheck()
