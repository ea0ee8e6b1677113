"""A Raft cluster in one thread: real engines and journals. The test controls time, disks and every message."""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from caserver.errors import Corrupt
from caserver.server.internode.addresses import AddressBook, ServerAddress
from caserver.server.internode.releases import Release
from caserver.server.keys.keyring import Keyring
from caserver.server.keys.raft_keys import StorageKeys
from caserver.server.raft import messages
from caserver.server.raft.elections import Timing
from caserver.server.raft.engine import Engine, Proposal
from caserver.server.raft.entries import FIRST_INDEX, Entry
from caserver.server.raft.messages import Message, Stage
from caserver.server.raft.ports import ChangeOutcome, Disk, Outcome, Seals, ServerChange
from caserver.server.raft.storage.journal import Journal, Owner
from caserver.server.raft.storage.snapshot_file import SnapshotFile, encode
from tests.testkit.doubles.fakes import ManualClock, SeededEntropy, SkewedClock
from tests.testkit.doubles.memory_disk import MemoryDisk

KEYRING = Keyring([bytes(range(32))])  # the default
SLICE_ENTRIES = 10  # of a dump
TIMING = Timing(heartbeat=0.06, timeout_min=0.3, timeout_max=0.6)


def unexpected(error: OSError) -> None:
    raise AssertionError(error)


def open_journal(
    disk: Disk,
    *,
    node: str = "n1",
    generation: str | None = None,
    keyring: Keyring = KEYRING,
    on_fault: Callable[[OSError], None] = unexpected,
) -> Journal:
    return Journal(disk, keys=StorageKeys(keyring), owner=Owner(node, generation), on_fault=on_fault)


def address_of(name: str) -> ServerAddress:
    return ServerAddress(f"{name.lower()}.example", 8300, 8303)


def snapshot_of(disk: Disk, *, node: str = "n1", generation: str = "0", keyring: Keyring = KEYRING) -> SnapshotFile:
    return SnapshotFile(disk, StorageKeys(keyring), lambda: Owner(node, generation))


def write_snapshot(disk: Disk, *, node: str = "n1", previous: Entry, last: Entry, slices: Iterable[bytes]) -> None:
    snapshot_of(disk, node=node).write(encode(previous=previous, last=last, slices=slices))


class Register:
    """A state machine that keeps all commands in order."""

    def __init__(self, *, fail: Callable[[str], None] | None = None) -> None:
        self.state: tuple[str, ...] = ()
        self._fail = fail

    def encode(self, command: str) -> bytes:
        return command.encode()

    def apply(self, command: bytes) -> int:
        text = command.decode()
        if self._fail is not None:
            self._fail(text)
        self.state += (text,)
        return len(self.state)

    def dump(self) -> Iterator[bytes]:
        return self._slices(self.state)

    def _slices(self, state: tuple[str, ...]) -> Iterator[bytes]:
        for start in range(0, len(state), SLICE_ENTRIES):
            yield "".join(f"{each}\n" for each in state[start : start + SLICE_ENTRIES]).encode()

    def load(self, snapshot: bytes) -> None:
        self.state = tuple(snapshot.decode().splitlines())


class LabMarker:
    """The marker as a file on the server's disk."""

    def __init__(self, disk: MemoryDisk, first_servers: tuple[str, ...]) -> None:
        self._disk, self.first_servers = disk, first_servers

    @property
    def initialised(self) -> bool:
        return self._disk.read("marker") is not None

    @property
    def since(self) -> int:
        return int(self._disk.read("marker") or 0)

    @property
    def removed(self) -> bool:
        return self._disk.read("removed") is not None

    def mark_initialised(self, since: int = 0) -> None:
        self._disk.replace("marker", b"%d" % since)

    def mark_removed(self) -> None:
        self._disk.replace("removed", b"1")


@dataclass
class Wire:
    """Messages on their way, by (sender, receiver)."""

    queues: dict[tuple[str, str], deque[Message]] = field(default_factory=lambda: defaultdict(deque))
    cut: set[tuple[str, str]] = field(default_factory=set)

    def clear(self) -> None:
        self.queues.clear()


class LabNetwork:
    def __init__(self, node: str, wire: Wire) -> None:
        self._node, self._wire = node, wire

    def send(self, peer: str, message: Message) -> bool:
        if (self._node, peer) in self._wire.cut:
            return True  # lost on the way
        self._wire.queues[(self._node, peer)].append(messages.decode(messages.encode(message)))
        return True

    def close(self) -> None:
        pass


class Node:
    """One server: engine, disk and state machine."""

    def __init__(self, lab: Lab, name: str, *, disk: MemoryDisk | None = None, rejoin: bool = False) -> None:
        self.lab, self.name, self.disk = lab, name, disk or MemoryDisk()
        self.machine = lab.make_machine()
        self.outcomes: list[Outcome[Any]] = []
        self.faults: list[OSError] = []
        self.journal = open_journal(self.disk, node=name, generation=lab.generation, on_fault=self.faults.append)
        snapshots = snapshot_of(self.disk, node=name, generation=lab.generation)
        snapshot = snapshots.load()
        self.journal.align(None if snapshot is None else (snapshot.previous, snapshot.last))
        lab.lives += 1
        first = lab.lists.get(name, lab.first)
        self.engine = Engine(
            node=name,
            addresses=AddressBook(name, {each: address_of(each) for each in {*first, name}} if lab.listening else {}),
            machine=self.machine,
            journal=self.journal,
            snapshot=snapshot,
            snapshots=snapshots,
            marker=LabMarker(self.disk, tuple(sorted(first))),
            network=LabNetwork(name, lab.wire),
            clock=lab.clocks[name],
            entropy=SeededEntropy(f"{name} {lab.lives}"),
            timing=TIMING,
            rejoin=rejoin,
            origin=lab.origin,
            snapshot_every=lab.snapshot_every,
            seals=Seals(erased=lab.erased),
            releases=lambda: lab.releases,
            can_wait=lambda result: result in lab.waiting_results,
        )

    @property
    def leads(self) -> bool:
        return self.engine.leadership().is_leader

    @property
    def term(self) -> int:
        return self.engine.leadership().term

    def stage(self) -> Stage:
        return self.engine.members.stage

    def log(self) -> list[tuple[int, int]]:
        return [(index, term) for _, index, term in self.journal[:]]

    def propose(self, *commands: str) -> None:
        for command in commands:
            self.engine.propose(Proposal(command.encode(), self.outcomes.append))
        self.engine.tick()

    def change(self, change: ServerChange) -> list[ChangeOutcome]:
        """Begin one attempt; its outcome is appended to the result."""
        outcomes: list[ChangeOutcome] = []
        self.engine.change_servers(change, outcomes.append)
        self.engine.tick()
        return outcomes

    @property
    def servers(self) -> str:
        return "".join(self.engine.leadership().servers)

    def compact(self) -> None:
        draft = self.engine.compaction.draft
        while draft is not None and draft.advance():
            pass
        if draft is not None:
            self.engine.compaction.write(draft)
            self.engine.compaction.finish(draft)


class Lab:
    """A cluster; each letter of ``names`` is a server. With ``formed`` all are linked and have votes."""

    def __init__(
        self,
        names: str,
        *,
        snapshot_every: int = 1000,
        machine: Callable[[], Register] = Register,
        formed: bool = True,
        lists: Mapping[str, str] | None = None,  # other peer lists of single servers
        origin: int = FIRST_INDEX,
        erased: Callable[[Any, Any], bool] = lambda _before, _after: False,
        generation: str = "0",
        listening: bool | None = None,  # by default, a single server does not listen
    ) -> None:
        self.first, self.listening = names, len(names) > 1 if listening is None else listening
        self.origin, self.erased, self.lists, self.generation = origin, erased, lists or {}, generation
        self.names, self.snapshot_every, self.make_machine = names, snapshot_every, machine
        self.clock, self.wire, self.lives = ManualClock(elapsed=1000.0), Wire(), 0
        self.waiting_results: set[int] = set()  # followers hear late of the commit of these commands
        self.releases: dict[str, Release] = {}
        self.clocks = {name: SkewedClock(self.clock) for name in names}
        self.nodes = {name: Node(self, name) for name in names}
        if formed:
            self.link_all()
            self.settle()

    def __getitem__(self, name: str) -> Node:
        return self.nodes[name]

    # -- links

    def link(self, a: str, b: str) -> None:
        for here, there in ((a, b), (b, a)):
            self.wire.cut.discard((here, there))
            self.nodes[here].engine.link(there, up=True)

    def unlink(self, a: str, b: str) -> None:
        for here, there in ((a, b), (b, a)):
            self.wire.queues[(here, there)].clear()
            self.nodes[here].engine.link(there, up=False)

    def link_all(self) -> None:
        for position, a in enumerate(self.names):
            for b in self.names[position + 1 :]:
                self.link(a, b)

    def cut(self, *names: str) -> None:
        """Drop all messages from and to ``names`` without closing links."""
        for name in names:
            for other in self.names:
                if other != name:
                    self.wire.cut |= {(name, other), (other, name)}
                    self.wire.queues[(name, other)].clear()
                    self.wire.queues[(other, name)].clear()

    def repair(self) -> None:
        self.wire.cut.clear()

    # -- moving things

    def deliver(self, a: str, b: str, *, count: int | None = None) -> None:
        """Deliver messages from ``a`` to ``b`` without the tick that normally follows."""
        queue = self.wire.queues[(a, b)]
        while queue and count != 0:
            self.nodes[b].engine.receive(a, queue.popleft())
            count = None if count is None else count - 1

    def exchange(self, a: str, others: Iterable[str], *, rounds: int = 10) -> None:
        """Exchange messages only between ``a`` and each of ``others``."""
        for _ in range(rounds):
            for b in others:
                for here, there in ((a, b), (b, a)):
                    self.nodes[here].engine.tick()
                    self.deliver(here, there)
                    self.nodes[there].engine.tick()

    def settle(self, *, rounds: int = 50) -> None:
        """Deliver all messages and their answers; time stands still."""
        for _ in range(rounds):
            for node in self.nodes.values():
                node.engine.tick()
            # Only the present messages: an answer takes as long as any other message.
            busy = [(pair, len(queue)) for pair, queue in self.wire.queues.items() if queue]
            for (a, b), count in busy:
                if b in self.nodes:
                    self.deliver(a, b, count=count)
                else:
                    self.wire.queues[(a, b)].clear()
            if not busy:
                return

    def run(self, seconds: float, *, step: float = 0.01) -> None:
        """Let time pass and deliver all messages."""
        end = self.clock.elapsed + seconds
        while self.clock.elapsed < end:
            self.clock.elapsed += step
            self.settle()

    def elect(self, name: str, voters: Iterable[str] | None = None) -> None:
        """Make ``name`` the leader with the votes of ``voters``: time passes only for it."""
        voters = [each for each in self.nodes if each != name] if voters is None else list(voters)
        for _ in range(100):
            self.clock.elapsed += 0.05
            self.exchange(name, voters, rounds=3)
            if self.nodes[name].leads:
                return
        raise AssertionError(f"{name} was not elected")

    def leaders(self) -> list[str]:
        return [name for name, node in self.nodes.items() if node.leads]

    def await_leader(self, *, seconds: float = 5.0) -> Node:
        for _ in range(int(seconds / 0.02)):
            self.run(0.02)
            if len(self.leaders()) == 1:
                return self.nodes[self.leaders()[0]]
        raise AssertionError("no leader was elected")

    # -- crashes

    def crash(self, name: str, *, power_loss: bool = False) -> MemoryDisk:
        """Kill a server and return its disk."""
        node = self.nodes.pop(name)
        for other in self.nodes:
            self.wire.queues[(other, name)].clear()
            self.wire.queues[(name, other)].clear()
            self.nodes[other].engine.link(name, up=False)
        return node.disk.after_power_loss() if power_loss else node.disk

    def start(self, name: str, disk: MemoryDisk | None = None, *, rejoin: bool = False) -> Node:
        if name not in self.names:
            self.names += name
            self.clocks[name] = SkewedClock(self.clock)
        self.nodes[name] = Node(self, name, disk=disk, rejoin=rejoin)
        for other in self.nodes:
            if other != name:
                self.link(name, other)
        return self.nodes[name]


def corrupting(command: str) -> None:
    if command == "poison":
        raise Corrupt("cannot read this")


def committed(lab: Lab, leader: str, count: int, *, prefix: str = "k") -> None:
    for number in range(count):
        lab[leader].propose(f"{prefix}{number}")
        lab.settle()
    lab.run(0.1)
