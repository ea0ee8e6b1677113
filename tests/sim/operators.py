"""Procedures of the manual on a simulated cluster: offline recovery and a change of the cluster secret."""

from __future__ import annotations

import random
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from caserver.server.keys.raft_keys import StorageKeys
from caserver.server.raft.entries import Entry
from caserver.server.raft.storage import recovery
from caserver.server.replication.key_change import keyring_status
from caserver.server.state.machine.state_machine import CAStateMachine
from tests.sim.disk import Death, SimDisk

if TYPE_CHECKING:
    from tests.sim.fleet import Fleet
    from tests.sim.node import Life, Node, Setting

_ENTRIES_MIN = 5  # of an initialized cluster


@dataclass
class Operators:
    """Runs the procedures."""

    setting: Setting
    nodes: dict[str, Node]
    chance: random.Random
    note: Callable[[str], None]
    fleet: Fleet | None = None  # if the servers change in this run
    secrets: list[bytes] = field(default_factory=lambda: [bytes(range(32))])  # all that were ever in use

    @property
    def _lives(self) -> list[Life]:
        found = [self.nodes[name].life for name in sorted(self.nodes)]
        return [life for life in found if life is not None]

    def _voters(self) -> list[str]:
        """Servers with complete data; none before the cluster is initialized in its generation."""
        unlost = [name for name in sorted(self.nodes) if not self.nodes[name].platter.lost]
        initialized = all(self.nodes[name].platter.durable.voter for name in unlost)
        return unlost if initialized and self.setting.witness.newest >= _ENTRIES_MIN else []

    # -- a new generation

    def recover(self) -> None:
        """Stop all servers, export the data of a majority, and start every server with it."""
        names, voters = sorted(self.nodes), self._voters()
        if not voters:
            return
        for life in self._lives:
            life.die(Death.KILLED)
        if self.fleet is not None:
            self._recover_with_any_list(self.fleet)
            return
        # A server with an empty log has nothing to export.
        voters = [name for name in voters if len(self.nodes[name].platter.durable.contents.entries) > 1]
        if len(voters) <= len(names) // 2:
            return
        exports = {name: self._export(name) for name in self._some(voters)}
        plan = self._plan(exports)
        self.note(f"recover from {sorted(exports)}: {plan.chosen.node} at {plan.chosen.position}")
        imported: list[str] = []
        try:
            for name in self.chance.sample(names, len(names)):
                recovery.install(
                    self._disk(name), plan, keys=StorageKeys(self.nodes[name].keyring), node=name, names=names
                )
                imported.append(name)
        except recovery.RecoveryRefused:
            # A server has more entries than the exports. Follow the advice in the error: export it, too.
            self.note("recover from all after a refusal")
            exports |= {name: self._export(name) for name in voters if name not in (*exports, *imported)}
            plan = self._plan(exports)
            for name in names:
                if name in imported:
                    self.nodes[name].platter.clear()
                recovery.install(
                    self._disk(name), plan, keys=StorageKeys(self.nodes[name].keyring), node=name, names=names
                )
        self._imported(plan, exports, names)

    def _recover_with_any_list(self, fleet: Fleet) -> None:
        """Give ``choose`` one export after the other until it accepts them, and import on old and new machines."""
        exports = {}
        for name in self.chance.sample(sorted(self.nodes), len(self.nodes)):
            with suppress(recovery.RecoveryRefused):  # its log is empty
                exports |= {name: self._export(name)} if self.nodes[name].platter.files else {}
        plans = []
        for count in range(1, len(exports) + 1):
            with suppress(recovery.RecoveryRefused):
                plans.append(self._plan(dict(list(exports.items())[:count])))
        if not plans:
            return
        names = fleet.regroup()
        for plan in plans[0], self._plan(exports):
            self.note(f"recover {names} from {[each.node for each in plan.exports]}: {plan.chosen.node}")
            imported: list[str] = []
            with suppress(recovery.RecoveryRefused):  # a server has more entries than the exports
                for name in self.chance.sample(names, len(names)):
                    recovery.install(
                        self._disk(name), plan, keys=StorageKeys(self.nodes[name].keyring), node=name, names=names
                    )
                    imported.append(name)
                self._imported(plan, exports, names)
                return
            for name in imported:
                self.nodes[name].platter.clear()
        self.setting.witness.fail("the import of all exports is refused")

    def _imported(
        self, plan: recovery.Import, exports: dict[str, tuple[recovery.Export, list[Entry]]], names: list[str]
    ) -> None:
        for name in names:
            self.nodes[name].platter.lost = False  # it has data again
        term = max(each.node_term for each in plan.exports)
        self.setting.witness.imported(plan.chosen.node, exports[plan.chosen.node][1], term=term, names=names)

    def _some(self, voters: list[str]) -> list[str]:
        """Choose a majority or more."""
        return self.chance.sample(voters, self.chance.randint(len(self.nodes) // 2 + 1, len(voters)))

    def _export(self, name: str) -> tuple[recovery.Export, list[Entry]]:
        """Return the export of a server, and its log."""
        exported = recovery.export(self._disk(name), CAStateMachine(), StorageKeys(self.nodes[name].keyring))
        return exported, list(self.nodes[name].platter.durable.contents.entries)

    def _plan(self, exports: dict[str, tuple[recovery.Export, list[Entry]]]) -> recovery.Import:
        return recovery.choose([each for each, _ in exports.values()], survivor=False)

    def _disk(self, name: str) -> SimDisk:
        return SimDisk(
            self.nodes[name].platter, chance=self.chance, note=lambda what: self.setting.note(f"{name} offline {what}")
        )

    # -- another secret

    def roll(self) -> None:
        """Take one step of a secret change: give the next server the list of this stage, or begin the next stage."""
        lists = self._stages()
        for stage in lists[1:]:
            behind = [node for node in self.nodes.values() if lists.index(node.secrets) < lists.index(stage)]
            if behind:
                self._give(self.chance.choice(behind), stage, last=stage == lists[-1])
                return
        # All servers have only the new secret: begin another change.
        self.secrets.append(self.chance.randbytes(32))

    def _stages(self) -> list[tuple[bytes, ...]]:
        """The secret lists of each stage."""
        if len(self.secrets) == 1:
            self.secrets.append(self.chance.randbytes(32))
        old, new = self.secrets[-2:]
        return [(old,), (old, new), (new, old), (new,)]

    def _give(self, node: Node, secrets: tuple[bytes, ...], *, last: bool) -> None:
        """Restart a server with other secrets. The old secret is dropped only when the cluster allows it."""
        if last and not self._may_drop_old():
            return
        self.note(f"secret of {node.name} {len(secrets)} of {len(self.secrets)}")
        if node.life is not None:
            node.life.die(Death.KILLED)
        node.secrets = secrets

    def _may_drop_old(self) -> bool:
        """Ask the leader whether the old secret may be dropped, as ``operator keyring status`` does."""
        leading = [life for life in self._lives if life.log.leadership.is_leader]
        if not leading or len(self._lives) < len(self.nodes):
            return False
        (leader, *_) = leading
        status = keyring_status(leader.state, leader.log.leadership)
        current = leader.keyring.key_ids[0]
        unlisted = [life.engine.members.keys for life in self._lives if life.name not in status.nodes]
        if any({*keys.stored} - {current} for keys in unlisted):
            return False  # the status shows only listed servers
        return all(not key.needed for key in status.keys if key.key_id != current) and any(
            key.key_id == current for key in status.keys
        )
