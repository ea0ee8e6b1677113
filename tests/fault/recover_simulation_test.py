"""Offline recovery after random faults: a majority is exported, and another list of servers goes on. Each run does it twice."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from caserver.server.keys.raft_keys import StorageKeys
from caserver.server.raft.ports import Committed
from caserver.server.raft.storage.data_dir import Marker
from caserver.server.raft.storage.file_names import MARKER_FILE
from caserver.server.raft.storage.recovery import EXPORT, Export, Import, RecoveryRefused, choose, export, install
from tests.testkit.doubles.memory_disk import MemoryDisk
from tests.testkit.rigs.raft_chaos import Chaos
from tests.testkit.rigs.raftlab import KEYRING, Lab, Register

KEYS = KEYRING.file_keys(EXPORT)
STEPS = 1000
LISTS = ("ABC", "BCD", "ABCDE", "DEF")


class Recovered(Chaos):
    """A cluster that can be recovered into another list of servers."""

    generation = "0"

    def stop(self) -> dict[str, MemoryDisk]:
        """Cut the power of all servers; return the disks of the voters."""
        lab, disks = self.lab, {name: disk for name, disk in self.down.items() if disk is not None}
        for name in tuple(lab.nodes):
            disks[name] = lab.crash(name, power_loss=True)
        voters = {name: disk for name, disk in disks.items() if disk.read("marker") is not None}
        for name, disk in voters.items():
            marker = Marker.of(name, lab.names)
            disk.replace(
                MARKER_FILE,
                replace(marker, generation=self.generation, initialised=True).encode(KEYRING.file_keys(MARKER_FILE)),
            )
        return voters

    def recover(self) -> None:
        disks, old = self.stop(), self.lab.names
        exported = self.random.sample(sorted(disks), min(len(disks), len(old) // 2 + 1))
        plan = choose([self._export(disks[name]) for name in exported], survivor=False)
        self.history.check(tuple(plan.chosen.snapshot.state.decode().splitlines()))
        names = self.random.choice(LISTS)
        self.lab = Lab(
            names, formed=False, snapshot_every=25, origin=plan.chosen.snapshot.last[1], generation=plan.generation
        )
        self.lab.nodes.clear()
        for name in names:
            self.lab.start(name, self._import(plan, disks.get(name, MemoryDisk()), name, names))
        self.generation, self.down, self.apart = plan.generation, {}, set()
        self.history.leaders.clear()
        self.lab.await_leader()

    def _export(self, disk: MemoryDisk) -> Export:
        try:
            return Export.decode(export(disk, Register(), StorageKeys(KEYRING)).encode(KEYS), KEYS)
        finally:
            disk.close()

    def _import(self, plan: Import, disk: MemoryDisk, node: str, names: str) -> MemoryDisk:
        try:
            install(disk, plan, keys=StorageKeys(KEYRING), node=node, names=names)
        except RecoveryRefused as exc:
            assert "goes further than every export" in str(exc)  # noqa: PT017 - a minority wrote more, which was never acknowledged
            disk = MemoryDisk()
            install(disk, plan, keys=StorageKeys(KEYRING), node=node, names=names)
        disk.close()
        disk.replace("marker", None)  # the lab marks voters with it
        return disk


@pytest.mark.parametrize("seed", range(5))
def test_recovery_keeps_acknowledged_commands_and_no_refused_ones(seed: int) -> None:
    chaos = Recovered(seed, "ABC" if seed % 2 else "ABCDE")
    for _ in range(2):
        for _ in range(STEPS):
            chaos.step()
        chaos.recover()
    chaos.heal()
    states = {node.machine.state for node in chaos.lab.nodes.values()}
    assert len(states) == 1
    chaos.history.check(states.pop())
    assert sum(isinstance(each, Committed) for each in chaos.history.outcomes.values()) > 20
