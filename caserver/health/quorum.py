"""What a cluster without a leader needs. Advice for one server alone could mean to wait for a leader that cannot come."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from caserver.health.faults import Fault
from caserver.remedies import outside, runbook

_RECOVERY = runbook("lost-majority", to="recover the cluster")


class Member(NamedTuple):
    """A listed server, as one server sees it."""

    name: str
    is_connected: bool
    lacks_vote: bool  # it is connected, and has said so; a server that is down may come back with its vote


def no_leader(members: Sequence[Member]) -> Fault:
    """Return the fault of a server that knows no leader. Only a leader gives a vote back, so lost votes stay lost."""
    quorum = len(members) // 2 + 1
    down = [member.name for member in members if not member.is_connected]
    possible = sum(not member.lacks_vote for member in members)
    if possible < quorum:
        lost = _names([member.name for member in members if member.lacks_vote])
        reason = f"no leader is known, and none can be elected: {lost} lost the data, so the voters are no majority"
        return Fault("NoLeader", reason, _RECOVERY if possible else runbook("restore", to="start from a backup"))
    if possible - len(down) < quorum:
        for_good = f"only if {'it is' if len(down) == 1 else 'they are'} lost for good"
        remedy = outside(f"start {_names(down)}, or repair the network connection").otherwise(_RECOVERY, for_good)
        return Fault("NoLeader", "no leader is known", remedy)
    return Fault("NoLeader", "no leader is known")


def _names(names: Sequence[str]) -> str:
    return " and ".join(filter(None, [", ".join(names[:-1]), names[-1]]))
