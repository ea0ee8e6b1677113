"""The lists of servers in the logs of a simulated cluster, and their invariants.

    listed with a vote   a new server has a vote when a leader lists it, and no removal will end it
    lasting majority     a majority of every new list still has its disks
    true answers         the committed list was as an operator is told, at a moment during the request
    only the removed     a server ends as removed only after its removal was committed, and never while it is listed

The rules that make a change safe have no check of their own. Without them, the invariants of Raft fail (``witness``).
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import TYPE_CHECKING

from caserver.server.raft.entries import LIST, Configuration, Entry, control_in

if TYPE_CHECKING:
    from tests.sim.node import Life, Node

Servers = tuple[str, ...]  # sorted names


class Lists:
    """Reads the lists from the entries, not from the engine."""

    def __init__(self, machines: dict[str, Node], fail: Callable[[str], None], count: Callable[[str], None]) -> None:
        self._machines, self._fail, self._count = machines, fail, count
        self.may_change = False  # in this run
        self.on_append: Callable[[Life], None] = lambda _: None
        self.history: list[Servers] = []  # the committed lists of all generations
        self.seen: set[Servers] = set()  # also those that were never committed
        self._first: Servers = ()  # of this generation
        self._undecided: dict[tuple[int, int], Servers] = {}  # by index and term; they may still be committed
        self._newest = (0, 0)  # index and term of the last committed entry
        self._removals: dict[str, int] = {}  # name -> index of its last committed removal
        self._removed_runs: set[str] = set()  # these processes may end although they have no vote

    @property
    def servers(self) -> Servers:
        """The newest committed list."""
        return self.history[-1]

    def possible(self) -> list[Servers]:
        """Return the committed list, and the later ones that may still be committed."""
        return [self.servers, *self._undecided.values()]

    def in_force(self, life: Life) -> Servers:
        """Return the newest list in the log of a process."""
        entries = life.journal._contents.entries if self.may_change else ()
        found = next((each for each in reversed(entries) if each[0].startswith(LIST)), None)
        return self._first if found is None else tuple(sorted(_configuration(found).servers))

    def is_removed(self, node: Node) -> bool:
        """Whether a committed removal concerns the vote on this disk."""
        durable = node.platter.durable
        return durable.voter and self._removals.get(node.name, 0) > durable.since

    def may_end(self, node: Node) -> bool:
        """Whether a committed removal concerns this disk, or names the process on it."""
        is_named = node.life is not None and node.life.engine.members._run_id in self._removed_runs
        return is_named or node.platter.durable.removed or self.is_removed(node)

    def begin(self, names: Collection[str]) -> None:
        """Begin a generation."""
        self._first, self._undecided, self._removals = tuple(sorted(names)), {}, {}
        self.history.append(self._first)
        self.seen.add(self._first)

    def appended(self, life: Life, entry: Entry) -> None:
        """Check a list when it first appears in a log."""
        _, index, term = entry
        servers = tuple(sorted(_configuration(entry).servers))
        self.seen.add(servers)
        if index <= self._newest[0] or term < self._newest[1]:
            return  # a former leader has not heard of its successor yet
        for node in [self._machines[name] for name in servers if name not in self.servers]:
            if not node.platter.durable.voter or self.is_removed(node):
                self._fail(f"{life.name} lists {node.name} in entry {index}, which has no vote or was removed")
        lost = [name for name in servers if self._machines[name].platter.lost]
        if 2 * len(lost) >= len(servers):
            self._fail(f"{life.name} lists {servers} in entry {index}, which have no majority without {lost}")
        self._undecided[index, term] = servers
        self.on_append(life)

    def commit(self, entry: Entry) -> None:
        """Note the next committed entry."""
        command, index, term = entry
        self._newest = index, term
        self._undecided = {at: each for at, each in self._undecided.items() if at[0] > index and at[1] >= term}
        if command.startswith(LIST):
            configuration = _configuration(entry)
            self._count("server added" if configuration.servers.keys() - {*self.servers} else "server removed")
            self.history.append(tuple(sorted(configuration.servers)))
            self._removals |= {name: each.index for name, each in configuration.removed.items()}
            self._removed_runs |= {each.run_id for each in configuration.removed.values()}

    def told(self, name: str, *, listed: bool, since: int) -> None:
        """Check the answer to an operator; ``since`` is the length of ``history`` before the request."""
        self._count("change of the servers acknowledged")
        if all((name in servers) != listed for servers in self.history[since - 1 :]):
            self._fail(
                f"the {'addition' if listed else 'removal'} of {name} was acknowledged; the list is {self.servers}"
            )

    def check_removal(self, life: Life) -> None:
        """Check the disk of a process that has ended."""
        node = life.node
        if life.engine is None or not node.platter.durable.removed:
            return
        is_meant = self.is_removed(node) or life.engine.members._run_id in self._removed_runs
        if node.name in self.servers or not is_meant:
            self._fail(f"{node.name} ended as removed; the list is {self.servers}")


def _configuration(entry: Entry) -> Configuration:
    found = control_in(entry[0], entry[1])
    assert isinstance(found, Configuration)
    return found
