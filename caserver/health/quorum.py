"""The remedies that depend on the quorum. Advice for one server alone could mean to wait for a leader that cannot come."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from caserver.health.faults import Fault
from caserver.health.links import LinkFault, evidence, listed, repair_links
from caserver.remedies import Remedy, outside, run, runbook

_RECOVERY = runbook("lost-majority", to="recover the cluster")
# For a server that has the state only in its memory.
SAVE_STATE = outside("stop no server").then(run("backup", to="save the state at once"))


class Member(NamedTuple):
    """A listed server, as one server sees it."""

    name: str
    is_connected: bool
    lacks_vote: bool  # it is connected, and has said so; a server that is down may come back with its vote
    link_fault: LinkFault | None = None  # why it is not connected, although it runs
    may_hang: bool = False  # its connection is open, but silent


def no_leader(members: Sequence[Member]) -> Fault:
    """Return the fault of a server that knows no leader. Only a leader gives a vote back, so lost votes stay lost."""
    quorum = len(members) // 2 + 1
    down = [member.name for member in members if not member.is_connected]
    possible = sum(not member.lacks_vote for member in members)
    if possible < quorum:
        lost = listed([member.name for member in members if member.lacks_vote])
        reason = f"no leader is known, and none can be elected: {lost} lost the data, so the voters are no majority"
        return Fault("NoLeader", reason, _RECOVERY if possible else runbook("restore", to="start from a backup"))
    faults = [member.link_fault for member in members if member.link_fault]
    if not faults and possible - len(down) >= quorum:
        return Fault("NoLeader", "no leader is known")
    stopped = [member.name for member in members if not (member.is_connected or member.link_fault)]
    may_hang = any(member.may_hang and not member.link_fault for member in members)
    if not faults:
        return Fault(
            "NoLeader", "no leader is known", _start(down, may_hang=may_hang).otherwise(_RECOVERY, _for_good(down))
        )
    # These servers run, and may complete the majority.
    remedy = repair_links(faults, has_majority=len(members) - len(down) >= quorum)
    if stopped:
        remedy = _start(stopped, may_hang=may_hang).then(remedy)
    if possible - len(stopped) < quorum:
        remedy = remedy.otherwise(_RECOVERY, _for_good(stopped))
    return Fault("NoLeader", f"no leader is known: {evidence(faults)}", remedy)


def replace_data(server: str, *, servers: int, lost: int, down: Sequence[str]) -> Remedy:
    """Return the remedy for a running server without its files. ``lost`` servers have this fault, including this one.

    Without a majority of intact disks, a restart could end the CA, so the state in memory is saved first.
    """
    if servers - lost > servers // 2:
        stop = outside(f"stop {server} and move the remaining files out of its data_dir")
        repair = (_start(down).then(stop) if down else stop).then(runbook("lost-server"))
    else:
        repair = SAVE_STATE.then(runbook("restore", to="start a new cluster from that backup"))
    undo = outside("give the directory its former path, mount, owner and mode").given("if the files still exist")
    return undo.otherwise(repair, "if they were deleted or replaced")


def _for_good(names: Sequence[str]) -> str:
    return f"only if {'it is' if len(names) == 1 else 'they are'} lost for good"


def _start(names: Sequence[str], *, may_hang: bool = False) -> Remedy:
    restart = "restart a server that hangs, " if may_hang else ""
    return outside(f"start {listed(names)}, {restart}or repair the network connection")
