"""Operations on the servers of the cluster: read their health, add and remove them, and transfer leadership."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial

import structlog
from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from caserver.common.environment import Clock
from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.common.problems import Details
from caserver.errors import CommitFailed, CommitUnknown, Conflict, InvalidRequest, NotFound, NotLeader, Unavailable
from caserver.health.faults import Fault
from caserver.remedies import run
from caserver.server.acl.permissions import Caller
from caserver.server.authority.clock_guard import LIMIT
from caserver.server.authority.writes import Attempt, WriteHandlers
from caserver.server.internode.addresses import ServerAddress
from caserver.server.operations.ca import Expiry, ForecastRead, ReadCertificates
from caserver.server.operations.cluster import (
    AddPeer,
    LeadershipMoved,
    PeersChanged,
    ReadServers,
    RemovePeer,
    ServersRead,
    ServerStatus,
    TransferLeadership,
)
from caserver.server.operations.former_health import as_details, as_pairs
from caserver.server.operations.health import ProblemsRead, ReadProblems
from caserver.server.operations.table import Handlers
from caserver.server.raft.members import SILENT_SECONDS
from caserver.server.raft.ports import AddServer, ChangeAnswer, NotCommitted, OutcomeUnknown, RemoveServer, Verdict
from caserver.server.raft.status import PeerStatus, RaftStatus
from caserver.server.replication.log import Log, Raft
from caserver.server.state.stored.level_numbers import CODES_LEVEL

TRAILING_MAX = 250  # log entries that a healthy server may lack (Consul: MaxTrailingLogs)
UNHEARD = -1.0  # last_contact of a server that has not answered since this server started

_log = structlog.get_logger("caserver.authority.cluster_servers")


class ClusterServers:
    """Handles the operations on the servers."""

    def __init__(
        self,
        log: Log,
        *,
        raft: Raft,
        clock: Clock,
        of_ca: Callable[[], Sequence[Fault]],
        certificates: Callable[[], Sequence[Expiry]],
        record: Callable[[Mapping[str, object]], None] = lambda _: None,
        of_server: Callable[[], Sequence[Fault]] | None = None,
        seals_secret: Callable[[], bool] = bool,
    ) -> None:
        """``of_ca`` returns the faults of the CA here, for the released routes.

        ``certificates`` returns the expiry of this server's HTTPS certificate. ``record`` writes to the audit trail.
        ``of_server`` returns all faults of this server, if there are more than ``of_ca``.
        ``seals_secret`` returns whether this server has commands to seal its secret.
        """
        self._log = log
        self._raft = raft
        self._clock = clock
        self._of_ca = of_ca
        self._certificates = certificates
        self._record = record
        self._of_server = of_server or of_ca
        self._seals_secret = seals_secret
        self.handlers: Handlers = {
            ReadServers: self._read,
            ReadCertificates: self._read_certificates,
            ReadProblems: self._read_problems,
        }
        # Raft makes these changes, not a command. So nothing may wait between the start of a decision and its call of Raft.
        self.write_handlers: WriteHandlers = {
            TransferLeadership: lambda write, request: write.each_time(partial(self._transfer, request)),
            AddPeer: lambda write, request: write.each_time(partial(self._add, request)),
            RemovePeer: lambda write, request: write.each_time(partial(self._remove, request)),
        }

    async def _read(self, _caller: Caller, request: ReadServers) -> ServersRead:
        if request.consistent:
            await self._log.barrier()
        status = await self._raft.status()
        if not status.leadership.is_leader:
            raise NotLeader("this server is not the leader")
        faults = (*self._of_ca(), *_wrong_clocks(status))
        found = replace(
            servers(status, now=self._clock.now().timestamp()), problems=as_pairs(faults), details=self._details(faults)
        )
        return found if self._log.state.level >= AddPeer.operation.level else ServersRead(found.servers, found.problems)

    async def _read_certificates(self, _caller: Caller, _request: ReadCertificates) -> ForecastRead:
        return ForecastRead.at_level(self._log.state.level, self._certificates())

    async def _read_problems(self, _caller: Caller, _request: ReadProblems) -> ProblemsRead:
        faults = self._of_server()
        return ProblemsRead(as_pairs(faults), self._seals_secret(), self._details(faults))

    def _details(self, faults: Iterable[Fault]) -> tuple[Details, ...] | UnsetType:
        return as_details(faults) if self._log.state.level >= CODES_LEVEL else UNSET

    async def _add(self, request: AddPeer, _attempt: Attempt) -> PeersChanged:
        leadership, address = self._log.leadership, ServerAddress(request.host, request.port)
        for name, each in leadership.addresses.items():
            if name != request.name and name in leadership.servers and str(each).lower() == str(address).lower():
                raise Conflict(f"{name} has the address {address}: give another one, or first remove {name}")
        answer = await self._change("AddPeer", AddServer(request.name, address), str(address))
        if answer.verdict is Verdict.WAITING:
            code = NoteCode.PEER_NOT_CONNECTED if answer.lacks_link else NoteCode.PEER_NOT_LISTED_YET
            return PeersChanged(tuple(self._log.leadership.servers), Note(code, answer.reason, server=request.name))
        return PeersChanged(tuple(sorted({*self._log.leadership.servers, answer.name})))

    async def _remove(self, request: RemovePeer, _attempt: Attempt) -> PeersChanged:
        address = request.address or str(self._log.leadership.addresses.get(request.name, ""))
        answer = await self._change("RemovePeer", RemoveServer(request.name, request.address), address)
        if answer.verdict is Verdict.WAITING:
            raise CommitFailed(f"not committed: {answer.reason}")
        if answer.verdict is Verdict.UNKNOWN_SERVER:
            raise NotFound("was not found in the Raft configuration")  # the text of Consul, after the subject
        return PeersChanged(tuple(each for each in self._log.leadership.servers if each != answer.name))

    async def _change(self, operation: str, change: AddServer | RemoveServer, address: str) -> ChangeAnswer:
        """Make one attempt, and record it if it has changed the list or may have."""
        fields = {"operation": operation, "peer": change.name, "peer_address": address}
        outcome = await self._raft.change_servers(change)
        if isinstance(outcome, NotCommitted):
            raise CommitFailed(f"not committed: {outcome.reason}")
        if isinstance(outcome, OutcomeUnknown):
            self._record({**fields, "outcome": "unknown"})
            raise CommitUnknown(f"{outcome.reason}; it is safe to repeat the request")
        if outcome.verdict in {Verdict.REFUSED, Verdict.NO_MAJORITY}:
            raise Conflict(outcome.reason)
        if outcome.verdict is Verdict.CHANGED:
            self._record({**fields, "peer": outcome.name})
        return outcome

    async def _transfer(self, request: TransferLeadership, attempt: Attempt) -> LeadershipMoved:
        leadership = self._log.leadership
        if leadership.node == request.to or (request.to is None and leadership.node != request.away_from):
            return LeadershipMoved(leadership.node)
        if not leadership.peers:
            raise InvalidRequest("there is no other server that could lead")
        if request.to is not None and request.to not in leadership.peers:
            names = ", ".join(sorted({leadership.node, *leadership.peers}))
            raise InvalidRequest(f'id "{request.to[:64]}" is not a server of this cluster; the servers are {names}')
        _log.info("leadership transfer", to=request.to, source=attempt.caller.source)
        await self._raft.transfer_leadership(request.to)
        after = self._log.leadership
        if after.is_leader or after.leader is None:
            raise Unavailable(
                f"leadership was not transferred: {request.to or 'the next server'} could not take it"
            ).with_remedy(run("cluster", to="see the state of each server"))
        if request.to not in (None, after.leader):  # another server won an election in the meantime
            raise Unavailable(
                f"{after.leader} is the leader now, not {request.to}; to transfer it to {request.to}, try again"
            )
        return LeadershipMoved(after.leader)


def servers(status: RaftStatus, *, now: float) -> ServersRead:
    """Return the listed servers, by name, as the server of ``status`` sees them; only a leader sees them all correctly.

    ``now`` is epoch seconds.
    """
    leadership = status.leadership
    own = ServerStatus(
        name=leadership.node,
        leader=leadership.is_leader,
        voter=leadership.is_voter,
        healthy=leadership.is_leader or leadership.leader is not None,
        connected=True,
        last_contact=0.0,
        last_index=status.last_index,
        last_term=status.last_term,
        stable_since=int(now - status.running_for),
        release=status.release,
    )
    found = [_server(status, name, peer, now) for name, peer in status.peers.items() if peer.listed]
    listed = sorted([*found, own] if leadership.is_listed else found, key=lambda each: each.name)
    addresses = {name: str(address) for name, address in leadership.addresses.items()}
    return ServersRead(tuple(listed), addresses=addresses, list_index=leadership.list_index)


def are_healthy(found: ServersRead) -> bool:
    """Return whether every server is healthy and a voter."""
    return bool(found.servers) and all(each.healthy and each.voter for each in found.servers)


def failure_tolerance(found: ServersRead) -> int:
    """Return the number of healthy voters that may fail before the quorum is lost."""
    voters = sum(each.healthy and each.voter for each in found.servers)
    return max(0, voters - (len(found.servers) // 2 + 1))


def _wrong_clocks(status: RaftStatus) -> list[Fault]:
    """Report the followers whose clocks differ from that of the leader, unless the leader doubts its own."""
    if abs(status.leadership.clock_offset) > LIMIT:
        return []
    return [
        Fault("ClockSkew", f"the wall clock of the follower {name} differs by {peer.clock_ahead:+.0f} s")
        for name, peer in sorted(status.peers.items())
        if peer.listed and peer.connected and abs(peer.clock_ahead) > LIMIT
    ]


def _server(status: RaftStatus, name: str, peer: PeerStatus, now: float) -> ServerStatus:
    has_heartbeats = status.leadership.leader in {name, status.leadership.node}  # followers exchange only reports
    contact_max = status.contact_max if has_heartbeats else max(status.contact_max, SILENT_SECONDS)
    in_contact = peer.last_contact is not None and peer.last_contact <= contact_max
    keeps_up = not status.leadership.is_leader or peer.last_index >= status.last_index - TRAILING_MAX
    return ServerStatus(
        name=name,
        leader=status.leadership.leader == name,
        voter=peer.voter,
        healthy=peer.connected and in_contact and keeps_up,
        connected=peer.connected,
        last_contact=UNHEARD if peer.last_contact is None else peer.last_contact,
        last_index=peer.last_index,
        last_term=peer.last_term,
        stable_since=int(now - peer.steady_for),
        release=peer.release,
    )
