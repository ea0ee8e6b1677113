"""A ``FakeRaft`` whose list of servers changes."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from caserver.raft.ports import AddServer, ChangeAnswer, ChangeOutcome, NotCommitted, ServerChange, Verdict
from caserver.raft.status import RaftStatus
from tests.testkit.fakes import FakeLog, FakeRaft


class ChangingRaft(FakeRaft):
    """Every change succeeds at once, unless the test sets other outcomes."""

    def __init__(self, log: FakeLog, peers: Sequence[str] = ()) -> None:
        super().__init__(log, peers)
        self.outcomes: list[ChangeOutcome] = []  # of the next attempts, which change nothing
        self.lost_answers: list[ChangeOutcome] = []  # in place of the answers to the next changes
        self._removed: set[str] = set()

    async def status(self) -> RaftStatus:
        status = await super().status()
        peers = {name: replace(each, listed=name in status.leadership.peers) for name, each in status.peers.items()}
        return replace(status, peers=peers)

    async def change_servers(self, change: ServerChange, *, deadline: float = 5.0) -> ChangeOutcome:
        if self.outcomes:
            return self.outcomes.pop(0)
        leadership, is_added = self._log.leadership, isinstance(change, AddServer)
        name = change.name or next(
            (key for key, each in leadership.addresses.items() if str(each) == change.address), ""
        )
        if (name in leadership.servers) is is_added:
            is_known = is_added or name in self._removed
            return ChangeAnswer(Verdict.UNCHANGED if is_known else Verdict.UNKNOWN_SERVER, name)
        if name == leadership.node:
            await self.transfer_leadership()
            return NotCommitted("the leader hands leadership over before it is removed")
        if isinstance(change, AddServer):
            self.peers.append(name)
            self._log.addresses[name] = change.address  # the followers do not know it yet
        else:
            self._removed.add(name)
        for view in self._log.views:
            view.is_removed = view.node in self._removed
        self._log.set_listed(name, listed=is_added)
        return self.lost_answers.pop(0) if self.lost_answers else ChangeAnswer(Verdict.CHANGED, name)
