"""Raft servers for a ``FakeLog``."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from caserver.errors import Unavailable
from caserver.server.raft.ports import AddServer, ChangeAnswer, ChangeOutcome, NotCommitted, ServerChange, Verdict
from caserver.server.raft.status import PeerStatus, RaftStatus
from tests.testkit.doubles.fakes import FakeLog


class FakeRaft:
    """The Raft server below a ``FakeLog``. Everything is healthy unless the test changes it."""

    def __init__(self, log: FakeLog, peers: Sequence[str] = ()) -> None:
        self._log = log
        self.peers = [name for name in peers if name != log.node]
        self.unhealthy: dict[str, PeerStatus] = {}
        self.transfers: list[str | None] = []
        self.stuck = False  # no server takes over
        self.usurper: str | None = None  # this server takes over instead of the chosen one
        self.asked = 0
        self.silent_for = 0.0  # seconds
        self.lost_files = ()
        self.announced = 0  # index

    def announce(self, index: int) -> None:
        self.announced = index

    async def status(self) -> RaftStatus:
        self.asked += 1
        if self.silent_for:
            raise Unavailable("the Raft thread did not answer in time")
        index = len(self._log.entries)
        leadership = self._log.leadership
        well = PeerStatus(
            connected=True, voter=True, last_contact=0.02, steady_for=60.0, last_index=index, last_term=leadership.term
        )
        return RaftStatus(
            leadership=leadership,
            last_index=index,
            last_term=leadership.term,
            commit_index=index,
            applied_index=index,
            running_for=60.0,
            contact_max=0.3,
            peers={name: self.unhealthy.get(name, well) for name in self.peers},
        )

    async def transfer_leadership(self, to: str | None = None, *, deadline: float = 5.0) -> bool:
        self.transfers.append(to)
        views = {view.node: view for view in self._log.views if view is not self._log}
        if self.stuck or not views:
            return False
        views[self.usurper or to or min(views)].become_leader()
        return True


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
