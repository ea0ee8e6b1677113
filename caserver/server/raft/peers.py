"""Known facts about each peer, and the way to it."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from msgspec import Struct

from caserver.server.raft.entries import Configuration
from caserver.server.raft.messages import AppendReply, Message, Network, ServerReport, Stage, Vote, VoteRequest
from caserver.server.raft.ports import KeyReport

_PROMISES = (AppendReply, Vote, VoteRequest)


class PeerView(Struct):
    """Known facts about one peer; forgotten when the process ends. Times are monotonic."""

    stage: Stage = Stage.UNKNOWN
    run_id: str = ""  # differs for every start of its process
    since: float = 0.0  # time of the first report of this run and stage
    heard_at: float = 0.0  # time of its last message
    linked: bool = False  # this server's report was sent on the current link
    linked_at: float = 0.0
    broken_at: tuple[float, ...] = ()  # the latest ends of the link to this run of the peer
    clock_ahead: float | None = None  # seconds of its wall clock ahead of ours; None: not heard on this link
    wall_offset: float = 0.0  # seconds from our monotonic clock to its wall clock
    keys: KeyReport | None = None  # heard on this link
    snapshot_index: int = 0  # of its newest snapshot
    committed: Configuration | None = None  # its list of servers, heard on this link


def is_majority(supporters: Collection[str], peers: Collection[str]) -> bool:
    """Whether this server and the ``supporters`` among its ``peers`` are more than half of all."""
    return 2 * (sum(peer in supporters for peer in peers) + 1) > len(peers) + 1


class Outbox:
    """Sends messages to peers. Promises wait until the journal is durable; those of one tick share a flush."""

    def __init__(self, network: Network, peers: Mapping[str, PeerView]) -> None:
        self._network, self._peers = network, peers
        self._promises: list[tuple[str, Message]] = []

    def open(self, peer: str, report: ServerReport) -> bool:
        """Send the message that begins every link."""
        return self._network.send(peer, report)

    def send(self, peer: str, message: Message) -> bool:
        """Send a message now, or a promise at the next ``release``; False if there is no link."""
        if not self._peers[peer].linked:
            return False
        if isinstance(message, _PROMISES):
            self._promises.append((peer, message))
            return True
        return self._network.send(peer, message)

    @property
    def waiting(self) -> bool:
        """Whether promises wait for the journal."""
        return bool(self._promises)

    def release(self) -> None:
        """Send the promises: the journal is durable now."""
        promises, self._promises = self._promises, []
        for peer, message in promises:
            if self._peers[peer].linked:
                self._network.send(peer, message)
