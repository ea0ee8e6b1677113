"""The machines of a cluster whose servers change: operators set them up and scrap them, and some get lost.

No rule of the engine helps if a list loses the disks of its majority. So a disk is emptied or lost only if every list that may
still be committed can bear it, and not between the confirmation of a change and its entry.
"""

from __future__ import annotations

import random
from collections.abc import Iterable
from dataclasses import dataclass

from caserver.server.internode.addresses import ServerAddress
from tests.sim.disk import Death
from tests.sim.node import Node, Setting, address_of

NAMES = tuple(f"n{number}" for number in range(1, 9))  # few, so that names are used again
ENTRIES_MIN = 5  # of a generation before a server may lose its disk


@dataclass
class Fleet:
    """Sets up, scraps and loses machines."""

    setting: Setting
    nodes: dict[str, Node]  # in service
    machines: dict[str, Node]  # the latest one of every name
    chance: random.Random

    def __post_init__(self) -> None:
        self.lists = self.setting.witness.lists

    def note(self, event: str) -> None:
        self.setting.note(f"operator {event}")
        self.setting.witness.count(f"operator {event.split(maxsplit=1)[0]}")

    def is_deciding(self) -> bool:
        """Whether a leader has a request to change the list, and has not answered or appended it yet."""
        return any(node.life is not None and node.life.engine._changes._attempts for node in self.nodes.values())

    def is_needed(self, name: str) -> bool:
        """Whether a server is listed, or may still become so without confirming a leader again."""
        lives = [node.life for node in self.nodes.values() if node.life is not None]
        asked = any(each.change.name == name for life in lives for each in life.engine._changes._attempts)
        return asked or any(name in servers for servers in self.lists.possible())

    def set_up(self, name: str) -> Node:
        """Make an empty machine that knows one or a few servers. A name that is used again may get another address."""
        model = self.chance.choice(list(self.nodes.values()))
        known = self._contacts(name)
        if name in self.machines:
            node = self.machines[name]
            self.scrap(node)
            address = self.chance.choice((node.address, address_of(f"{name}-{node.lives}")))
        else:
            node = self.machines[name] = Node(name, self.setting)
            node.platter.wipe()
            address = address_of(name)
        self.note(f"sets-up {name} at {address} with {sorted(known)}")
        node.blocks, node.secrets, node.clock.ahead = known | {name: address}, model.secrets, model.clock.ahead
        node.is_scrapped, node.former_lives, node.stop_reason = False, 0, None
        self.nodes[name] = node
        return node

    def _contacts(self, name: str) -> dict[str, ServerAddress]:
        others = [each for each in self.lists.servers if each != name]
        known = self.chance.sample(others, min(len(others), self.chance.choice((1, 1, 2, 5))))
        return self._blocks([*known, *(self.nodes if self.chance.random() < 0.2 else ())])  # also other new machines

    def _blocks(self, names: Iterable[str]) -> dict[str, ServerAddress]:
        return {name: self.machines[name].address for name in names}

    def scrap(self, node: Node) -> None:
        """Switch a machine off for good."""
        if node.is_scrapped:
            return
        if node.life is not None:
            node.life.die(Death.POWER)
        node.platter.wipe()
        node.is_scrapped = True
        del self.nodes[node.name]

    def scrap_removed(self) -> None:
        """Scrap the machines that have refused to start after their removal."""
        for node in list(self.nodes.values()):
            if node.platter.durable.removed and node.stop_reason is not None:
                self.scrap(node)

    def bears(self, absent: set[str]) -> bool:
        """Whether the cluster must work without these servers."""
        witness = self.setting.witness
        if self.is_deciding() or witness.newest < witness.began + ENTRIES_MIN:
            return False
        absent = absent | {name for name, node in self.machines.items() if not node.platter.durable.voter}
        return all(2 * len(absent & {*servers}) < len(servers) for servers in self.lists.possible())

    def lose(self, *, for_good: bool) -> None:
        """Let a listed server lose its disk, or its whole machine."""
        able = [name for name in self.lists.servers if not self.machines[name].platter.lost and self.bears({name})]
        if not able:
            return
        node = self.nodes[self.chance.choice(able)]
        self.note(f"loses-{'machine' if for_good else 'disk'} {node.name}")
        if for_good:
            self.scrap(node)
            return
        if node.life is not None:
            node.life.die(Death.POWER)
        node.platter.wipe()
        if len(node.blocks) == 1:  # -rejoin is refused without another block
            node.blocks = node.blocks | self._contacts(node.name)

    def would_form_a_cluster(self, node: Node) -> bool:
        """Whether all servers in its ``peer`` blocks are empty: then nothing can notice a forgotten ``-rejoin``."""
        return all(self.machines[name].platter.lost for name in node.blocks)

    def regroup(self) -> list[str]:
        """Choose the stopped and new machines of an import, give them each other's blocks, and scrap the rest."""
        size = self.chance.choice((1, 2, 3, 3, 4, 4, 5))
        names = sorted(sorted(NAMES, key=lambda name: self.chance.random() + 0.6 * (name not in self.nodes))[:size])
        for name in names:
            if name not in self.nodes:
                self.set_up(name)
        for node in list(self.nodes.values()):
            if node.name in names:
                node.blocks, node.stop_reason = self._blocks(names), None
            else:
                self.scrap(node)
        return names
