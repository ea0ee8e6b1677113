"""Select the part of the state, or of the leadership, whose change ends a wait on the log."""

from __future__ import annotations

from caserver.server.raft.ports import Leadership
from caserver.server.state.stored.model import CAState, Index


def applied_index(state: CAState, _leadership: Leadership) -> Index:
    """Select the index that this server has applied."""
    return state.index


def roots_index(state: CAState, leadership: Leadership) -> Index:  # noqa: ARG001 -- one signature for all selectors
    """Select the index that a blocking query on the roots waits for."""
    return state.roots_index


def epoch(state: CAState, leadership: Leadership) -> int:  # noqa: ARG001 -- one signature for all selectors
    """Select the CA epoch. In a new one, all leaves are replaced."""
    return state.ca_epoch


def links(state: CAState, leadership: Leadership) -> tuple[tuple[str, bool], ...]:  # noqa: ARG001 -- as above
    """Select the other servers, and whether this server is linked to each."""
    return tuple(sorted(leadership.peers.items()))


def urgent_facts(state: CAState, leadership: Leadership) -> tuple[object, ...]:
    """Select what the status of the CA reports at once."""
    return leadership.leader, state.roots_index, state.denied, state.revocation


def status_facts(state: CAState, leadership: Leadership) -> tuple[object, ...]:
    """Select what the status of the CA reports."""
    return urgent_facts(state, leadership), state.leaves_index


def leader_of(state: CAState, leadership: Leadership) -> str | None:  # noqa: ARG001 -- one signature for all selectors
    """Select the leader's name."""
    return leadership.leader
