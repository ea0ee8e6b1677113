"""Several servers that keep and exchange the receipts of holders."""

from __future__ import annotations

from caserver.server.holders.identity import CACHED_LEAF
from caserver.server.internode.releases import Release
from caserver.server.node.receipts import Receipts
from caserver.server.operations.ca import IssuedLeaf
from caserver.server.operations.receipts import ExchangeReceipts
from caserver.server.state.stored.commands import IssueHeldLeaves, IssueLeaves
from caserver.server.state.stored.model import HOUR, LeafBatch
from tests.testkit.api.world import running
from tests.testkit.doubles.fakes import SeededEntropy

MOST = 400  # receipts in a table


def record_leaves(world, *services, is_cached=False):
    """Enter leaves in the ledger, and return them. Unless they are cached, they are like those of pods."""
    log, at = world.leader_log, int(world.clock.now().timestamp())
    state, times = log.state, (at - 60, at + 72 * HOUR)
    serials = tuple((state.index << 32) + number for number in range(len(services)))
    given = at, state.ca_epoch, LeafBatch(state.active_root.id, *times, services, serials)
    log.commit(IssueHeldLeaves(*given, (CACHED_LEAF,) * len(services)) if is_cached else IssueLeaves(*given))
    return [
        IssuedLeaf(serial, "", service, "", *times, state.active_root.id, state.ca_epoch, state.next_index)
        for service, serial in zip(services, serials, strict=True)
    ]


class Servers:
    """The receipts of two servers, with small tables."""

    def __init__(self, world, most=MOST):
        self.world, self._most, self._started = world, most, 0
        self.tables = {}
        self.logs = {"n1": world.log, "n2": world.leader_log}
        for name, log in self.logs.items():
            log.links = {other: True for other in self.logs if other != name}
            self.restart(name)

    def restart(self, name):
        self._started += 1
        self.tables[name] = Receipts(
            self.logs[name],
            leader=lambda: self,
            clock=self.world.clock,
            may_sign=lambda *_: True,
            entropy=SeededEntropy(self._started),
            most=self._most,
        )

    async def ask(self, name, caller, request):
        return await self.tables[name].handlers[ExchangeReceipts](caller, request)

    def record(self, *services):
        return record_leaves(self.world, *services)

    def send(self, name, holder, *services):
        for leaf in self.record(*services):
            self.tables[name].note(leaf, holder)

    async def exchange(self):
        await self.tables["n1"].census(self.world.log.state, always=True)

    async def census(self):
        return await self.tables["n1"].census(self.world.log.state)

    def window(self):
        return self.tables["n1"].window(self.world.log.state)


def cluster(level=3):
    return running(dev=False, leader="n2", releases=dict.fromkeys(("n1", "n2", "n3"), Release("1.0", level)))
