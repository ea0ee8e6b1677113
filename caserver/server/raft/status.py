"""Figures of one server for operators."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Struct, field

from caserver.common.telemetry.metrics import Summary, Totals
from caserver.server.raft.members import Members
from caserver.server.raft.ports import Leadership
from caserver.server.raft.seam import Core


class PeerStatus(Struct, frozen=True):
    """One peer, seen from this server."""

    connected: bool  # in both directions
    voter: bool
    last_contact: float | None  # seconds since its last message; None: not heard since this server started
    steady_for: float  # seconds in the same stage, on the same link
    last_index: int  # highest entry known to be durable there; 0 unless this server leads
    last_term: int  # of that entry; 0 if it is compacted away here
    release: str = ""  # of caserver; empty while it is not connected
    listed: bool = True
    clock_ahead: float = 0.0  # seconds of its wall clock ahead of ours; 0 while that is unknown


class RaftStatus(Struct, frozen=True):
    """One server at one moment; counts begin with its start."""

    leadership: Leadership
    last_index: int
    last_term: int
    commit_index: int
    applied_index: int
    contact_max: float  # a peer is unhealthy after so many seconds of silence
    peers: Mapping[str, PeerStatus] = field(default_factory=dict)  # listed or connected
    running_for: float = 0.0  # seconds
    release: str = ""  # of caserver, here
    campaigns: int = 0
    wins: int = 0
    leader_changes: int = 0
    queue: int = 0  # proposals and barriers under way
    refused: Mapping[str, int] = field(default_factory=dict)  # rule -> messages
    links: Mapping[str, int] = field(default_factory=dict)  # event -> connections
    commit: Totals = field(default_factory=Totals)  # milliseconds, as in Consul
    apply: Totals = field(default_factory=Totals)  # milliseconds
    fsync: Totals = field(default_factory=Totals)  # seconds


def peer_status(core: Core, members: Members, peer: str, *, has: int, now: float) -> PeerStatus:
    """Return the status of a peer that has acknowledged entry ``has``; ``now`` is monotonic."""
    view, match = members.peers[peer], max(has, core.match_index(peer)) if core.is_leader() else 0
    entry = core.entry(match)
    return PeerStatus(
        connected=view.linked and members.link_fault(peer) is None,
        voter=members.is_assumed_voter(peer),
        last_contact=now - view.heard_at if view.run_id else None,
        steady_for=now - max(view.since, view.linked_at),
        last_index=match,
        last_term=0 if entry is None else entry[2],
        listed=peer in members.others,
        clock_ahead=view.clock_ahead or 0.0,
    )


class Vitals(Struct):
    """Measurements of one server; written on the Raft thread. Durations in milliseconds."""

    commit: Summary = field(default_factory=Summary)
    apply: Summary = field(default_factory=Summary)
    fsync: Summary = field(default_factory=Summary)
    wins: int = 0
    leader_changes: int = 0
