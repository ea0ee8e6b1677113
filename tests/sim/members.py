"""Operators who add, remove and replace the servers of a running cluster, also at the worst moments."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Protocol

from caserver.errors import CaserverError
from caserver.server.operations.cluster import AddPeer, FinishUpgrade, RemovePeer
from caserver.server.raft.entries import LIST
from caserver.server.raft.messages import AppendEntries, Message
from caserver.server.raft.ports import AddServer, ChangeAnswer, RemoveServer, ServerChange, Verdict
from tests.sim.disk import Death
from tests.sim.faults import Faults
from tests.sim.fleet import NAMES, Fleet
from tests.sim.node import TIMING, Life, Node
from tests.sim.workload import Clients, GaveUp

LEVEL = 2  # of the cluster, from which on servers can be changed
AT_ONCE = 3  # operators
SERVERS_MAX = 6
GIVE_UP_SECONDS = 5.0  # after which an operator leaves a change as it is
FAULT_AT_ENTRY = 0.3  # share of new lists that a fault follows at once
DIRECT = 0.2  # share of requests that go straight to the engine of a server that believes to lead
BY_ADDRESS = 0.2  # share of the other removals
_DONE = {Verdict.CHANGED, Verdict.UNCHANGED, Verdict.UNKNOWN_SERVER}


class Until(Protocol):
    """Waits for a condition; the run fails if that takes too long."""

    def __call__(self, holds: Callable[[], bool], *, event: str) -> Awaitable[None]: ...


class ListOperators:
    """Call ``act`` between the steps of a run, and ``finish`` after the faults."""

    def __init__(self, fleet: Fleet, faults: Faults, clients: Clients) -> None:
        self._fleet, self._faults, self._clients = fleet, faults, clients
        self._chance, self._lists = fleet.chance, fleet.lists
        self._loop, self._wires = fleet.setting.loop, fleet.setting.wires
        self._tasks: list[asyncio.Task[Any]] = []
        self._is_calm = False  # no fault follows a new list
        self._is_over = False
        self._lists.on_append = self._disturb

    async def act(self) -> None:
        """Begin a change beside the next steps, or play one of the scenarios to its end."""
        self._fleet.scrap_removed()
        self._tasks = [task for task in self._tasks if not task.done()]
        size = len(self._lists.servers)
        if self._chance.random() < 0.3:
            scenarios = (self._rivals, self._rivals, self._shrink_alone, self._shrink_after_a_loss)
            await self._play(self._chance.choice(scenarios))
        elif len(self._tasks) < AT_ONCE:
            kinds = {
                self._add: 9 if size < 3 else 3 if size < SERVERS_MAX else 0,
                self._remove: 9 if size > 4 else 3 if size > 2 else 1,
                self._replace: 5 if size < SERVERS_MAX else 0,
                self._change_mind: 2,
                self._lose: 3,
            }
            (kind,) = self._chance.choices(list(kinds), weights=list(kinds.values()))
            self._begin(kind())
        await asyncio.sleep(self._chance.uniform(0.0, 1.0))

    def _begin(self, work: Coroutine[Any, Any, object]) -> None:
        self._tasks.append(self._loop.create_task(work))

    def _disturb(self, leader: Life) -> None:
        """Sometimes cause a fault while a new list is on its way."""
        if self._is_calm or self._chance.random() > FAULT_AT_ENTRY:
            return
        death = self._chance.choice(list(Death))
        faults = self._faults
        fault = self._chance.choice((faults.act, faults.split, faults.isolate, faults.race, lambda: leader.die(death)))
        delay = self._chance.choice((0.0, 0.001, 0.003))
        self._loop.call_later(delay, lambda: self._is_calm or fault(), context=self._clients.outside)

    # -- everyday changes

    async def _add(self) -> bool:
        """Add a new machine, or a running one that is not listed."""
        node = self._newcomer()
        return node is not None and await self._change(AddServer(node.name, node.address))

    def _newcomer(self) -> Node | None:
        fleet = self._fleet
        unlisted = [name for name in NAMES if name not in self._lists.servers]
        known = [name for name in unlisted if name in fleet.machines]
        if not unlisted:
            return None
        name = self._chance.choice(known if known and self._chance.random() < 0.5 else unlisted)
        node = fleet.nodes.get(name)
        is_usable = node is not None and not node.platter.durable.removed
        if not fleet.is_needed(name) and not (is_usable and self._chance.random() < 0.7):
            node = fleet.set_up(name)
        if node is not None and node.life is None:
            self._faults.start_node(node)
        return node

    async def _remove(self, *, listed: bool = False) -> bool:
        """Remove a lost machine or any other one; unless ``listed``, also one that is not on the list."""
        lost = self._lost() if listed or self._chance.random() < 0.7 else []
        names = lost or sorted({*self._lists.servers, *(() if listed else self._fleet.nodes)})
        node = self._fleet.machines[self._chance.choice(names)]
        is_done = await self._change(RemoveServer(node.name))
        if is_done and self._chance.random() < 0.2 and not self._fleet.is_needed(node.name):
            self._fleet.scrap(node)
        return is_done

    async def _replace(self) -> None:
        first, second = (self._add, self._remove) if self._chance.random() < 0.7 else (self._remove, self._add)
        if await first():
            await second()

    async def _change_mind(self) -> None:
        """Add and remove the same server at about the same time, in any order."""
        node = self._newcomer() if self._chance.random() < 0.5 else self._chance.choice([*self._fleet.nodes.values()])
        if node is not None:
            first, second = self._chance.sample((AddServer(node.name, node.address), RemoveServer(node.name)), 2)
            self._begin(self._change(first))
            await asyncio.sleep(self._chance.choice((0.0, 0.003, 0.7, 2.0)) * self._chance.random())
            await self._change(second)

    async def _lose(self) -> None:
        self._fleet.lose(for_good=self._chance.random() < 0.5)

    def _lost(self) -> list[str]:
        return [name for name in self._lists.servers if name not in self._fleet.nodes]

    # -- requests

    async def _change(self, change: ServerChange, *, seconds: float = GIVE_UP_SECONDS) -> bool:
        """Repeat a request until the list is as requested; False if the operator gives up."""
        end, was_over = self._loop.time() + seconds, self._is_over
        while self._loop.time() < end and self._is_over == was_over:
            try:
                if self._faults.lives and await self._request(change):
                    return True
            except (CaserverError, GaveUp) as exc:
                self._fleet.setting.note(f"{change}: {type(exc).__name__}: {exc}")
            await asyncio.sleep(self._chance.choice((0.001, 0.02, 0.3)))
        return False

    async def _request(self, change: ServerChange) -> bool:
        """Send one request to any server; whether the list is as requested."""
        life, since = self._chance.choice(self._faults.lives), len(self._lists.history)
        leading = [each for each in self._faults.lives if each.engine._core.is_leader()]
        if not leading:
            return False
        if all(each.state.level < LEVEL for each in leading):
            await self._upgrade(leading[0])
            return False
        if self._chance.random() < DIRECT:
            return await self._attempt(self._chance.choice(leading), change)
        if life.log.leadership.leader is None:
            return False  # the request would only wait there
        request: AddPeer | RemovePeer = RemovePeer(change.name)
        if isinstance(change, AddServer):
            request = AddPeer(change.name, change.address.host, change.address.port)
        elif change.name in self._lists.servers and self._chance.random() < BY_ADDRESS:
            request = RemovePeer("", str(self._fleet.machines[change.name].address))
        self._fleet.setting.note(f"{request} at {life.name}")
        answer = await self._clients.ask(life, lambda: life.leader.execute(life.caller(), request))
        self._fleet.setting.note(f"{request} at {life.name}: {answer}")
        if not answer.waiting:
            self._lists.told(change.name, listed=isinstance(change, AddServer), since=since)
        return not answer.waiting

    async def _upgrade(self, life: Life) -> None:
        for former in [each for each in self._faults.lives if each.is_former]:
            former.die(Death.KILLED)
            self._faults.start_node(former.node)
        await asyncio.sleep(0.2)
        if life.alive:
            await self._clients.ask(life, lambda: life.leader.execute(life.caller(), FinishUpgrade()))

    async def _attempt(self, life: Life, change: ServerChange) -> bool:
        """Make one attempt at the engine of ``life``."""
        if not life.alive or life.state.level < LEVEL:
            return False
        since, outcome = len(self._lists.history), None
        self._fleet.setting.note(f"{change} at {life.name}")
        with suppress(GaveUp):
            outcome = await self._clients.ask(life, lambda: life.log.change_servers(change))
        self._fleet.setting.note(f"{change} at {life.name}: {outcome}")
        is_done = isinstance(outcome, ChangeAnswer) and outcome.verdict in _DONE
        if is_done:
            self._lists.told(change.name, listed=isinstance(change, AddServer), since=since)
        return is_done

    # -- scenarios

    async def _play(self, scenario: Callable[[], Awaitable[None]]) -> None:
        """Play a scenario without further faults; mostly the earlier ones end first."""
        self._is_calm = True
        if self._chance.random() < 0.8:
            self._faults.heal()
            self._faults.start_all()
        await scenario()
        self._repair()
        self._is_calm = False

    async def _resize(self, sizes: Collection[int]) -> Life | None:
        """Bring the list to one of these sizes without a lost machine, and return its leader."""
        lists = self._lists
        while len(lists.servers) not in sizes or self._lost():
            if not await (self._add() if len(lists.servers) < min(sizes) else self._remove(listed=True)):
                return None
        await self._found(
            lambda: not any(self._fleet.machines[name].platter.lost for name in lists.servers), seconds=2.0
        )
        leader = await self._found(lambda: self._leader(lists.servers), seconds=2.0)
        await asyncio.sleep(0.1)
        return leader

    async def _shrink_after_a_loss(self) -> None:
        """A machine is lost, and an operator removes the healthy servers."""
        if await self._resize(range(3, 9)) is None:
            return
        self._fleet.lose(for_good=self._chance.random() < 0.7)
        healthy = [name for name in self._lists.servers if not self._fleet.machines[name].platter.lost]
        self._fleet.note(f"shrinks {healthy}")
        for name in self._chance.sample(healthy, len(healthy)):
            if not await self._change(RemoveServer(name), seconds=1.0):
                return

    async def _shrink_alone(self) -> None:
        """A leader is told to remove all others. It is cut off before the requests, or when it sends the first list."""
        leader = await self._resize(range(3, 9))
        if leader is None:
            return
        others = [name for name in self._lists.servers if name != leader.name]
        self._fleet.note(f"isolates {leader.name} and removes {others}")
        if self._chance.random() < 0.2:
            self._divide([leader.name, self._chance.choice(others)])
        with self._cut_off_with_its_list(leader):
            for name in self._chance.sample(others, len(others)):
                self._begin(self._attempt(leader, RemoveServer(name)))
            await asyncio.sleep(self._chance.uniform(0.8, 1.5))

    async def _rivals(self) -> None:
        """Two leaders change the same list of four in different ways, which have separate majorities.

        The first one is cut off with its entry. One voter confirms the second one, but gets none of its entries. Then this
        voter changes sides.
        """
        node = self._newcomer() if self._chance.random() < 0.3 else None
        old = await self._resize((4,))
        rest = [name for name in self._lists.servers if old is not None and name != old.name]
        if old is None or len(rest) != 3:
            return
        other = self._chance.choice(rest)
        change = RemoveServer(other) if node is None else AddServer(node.name, node.address)
        self._fleet.note(f"rivals {old.name} with {change}")
        with self._cut_off_with_its_list(old):
            for _ in range(1 if node is None else 3):
                self._begin(self._attempt(old, change))
                if await self._found(lambda: self._lists.possible()[1:], seconds=0.6):
                    break
        voter: list[str] = []  # chosen when the second leader is known

        def loses(to: str, message: Message) -> bool:
            has_entries = isinstance(message, AppendEntries) and bool(message.entries)
            if has_entries and not voter and to in rest and to != other:
                voter.append(to)
            return has_entries and to in voter

        self._wires.losses.append(loses)
        new = await self._found(lambda: self._leader(rest), seconds=2.0)
        if new is not None:
            self._begin(self._attempt(new, RemoveServer(old.name)))
            await asyncio.sleep(0.2)
        self._divide([old.name, *voter, *([] if node is None else [node.name])])
        self._wires.losses.clear()
        await asyncio.sleep(self._chance.uniform(1.0, 2.0))

    @contextmanager
    def _cut_off_with_its_list(self, leader: Life) -> Iterator[None]:
        def watch(sender: str, _to: str, message: Message) -> None:
            entries = message.entries if isinstance(message, AppendEntries) and sender == leader.name else ()
            if any(
                command.startswith(LIST) and index > leader.engine._core.commit_index() for command, index, _ in entries
            ):
                self._divide([leader.name])

        self._wires.observers.append(watch)
        yield
        self._wires.observers.remove(watch)

    def _divide(self, side: Collection[str]) -> None:
        """Cut the network into ``side`` and the rest, and repair both parts."""
        for a, b in ((a, b) for a in NAMES for b in NAMES if (a in side) != (b in side)):
            self._wires.cut(a, b)
        for a, b in sorted(self._wires.cuts):
            if (a in side) == (b in side):
                self._wires.repair(a, b)

    def _repair(self) -> None:
        self._divide(())

    def _leader(self, names: Collection[str]) -> Life | None:
        leading = [life for life in self._faults.lives if life.name in names and life.engine._core.is_leader()]
        return max(leading, key=lambda life: life.engine._core.term(), default=None)

    async def _found[T](self, find: Callable[[], T], *, seconds: float) -> T:
        end = self._loop.time() + seconds
        while not (found := find()) and self._loop.time() < end:  # noqa: ASYNC110 - virtual time
            await asyncio.sleep(0.01)
        return found

    # -- the end

    async def finish(self, until: Until) -> None:
        """Without faults, a leader must appear, changes must succeed and removed servers must end. Scrap the unlisted."""
        fleet = self._fleet
        self._is_calm = self._is_over = True
        await self._elect_with_a_bare_majority(until)
        await until(self._is_settled, event="a leader with a committed list")
        if self._lost() and all(life.state.level < LEVEL for life in self._faults.lives):
            self._faults.operators.recover()  # the level cannot be raised without the lost machine
            await until(self._is_settled, event="a leader after the import")
        for name in self._lost():
            await self._must_change(RemoveServer(name))
        await until(self._has_no_removed, event="the end of the removed servers")
        spare = [node for name, node in fleet.nodes.items() if not fleet.is_needed(name)]
        if spare := [node for node in spare if not self._lists.may_end(node)]:
            node = self._chance.choice(spare)
            await self._must_change(AddServer(node.name, node.address))
        await until(self._is_settled, event="a leader with a committed list")
        for node in list(fleet.nodes.values()):
            if node.name not in self._lists.servers:
                fleet.scrap(node)

    async def _elect_with_a_bare_majority(self, until: Until) -> None:
        away: set[str] = set()
        for name in self._chance.sample(sorted(self._fleet.nodes), len(self._fleet.nodes)):
            away |= {name} if self._fleet.bears({name, *away}) else set()
        if not away:
            return
        self._fleet.note(f"stops {sorted(away)}")
        for life in [life for life in self._faults.lives if life.name in away]:
            life.die(Death.KILLED)

        def leads() -> bool:
            for node in self._faults.down:
                if node.name not in away and not node.platter.durable.removed:
                    node.start(rejoin=node.platter.lost)
            return self._loop.time() > proven_at and any(life.log.leadership.is_leader for life in self._faults.lives)

        proven_at = self._loop.time() + TIMING.timeout_max  # a leader without a majority has stepped down by then
        await until(leads, event=f"a leader without {sorted(away)}")

    async def _must_change(self, change: ServerChange) -> None:
        for _ in range(12):
            self._faults.start_all()
            if await self._change(change):
                return
        self._fleet.setting.witness.fail(f"{change} fails after the faults")

    def _is_settled(self) -> bool:
        self._faults.start_all()
        self._fleet.scrap_removed()
        is_quiet = all(task.done() for task in self._tasks) and not self._fleet.is_deciding()
        leads = any(life.log.leadership.is_leader for life in self._faults.lives)
        return is_quiet and leads and len(self._lists.possible()) == 1

    def _has_no_removed(self) -> bool:
        """Whether every removed server has ended, unless it knows the address of no listed one."""
        listed = [self._fleet.machines[name] for name in self._lists.servers]
        return self._is_settled() and not any(
            self._lists.is_removed(life.node) and _knows(life, node) for life in self._faults.lives for node in listed
        )


def _knows(life: Life, node: Node) -> bool:
    known = life.node.blocks.get(node.name), life.engine.members.configuration.servers.get(node.name)
    return any(address is not None and address[:2] == node.address[:2] for address in known)
