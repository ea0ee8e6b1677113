"""The remedies that depend on the quorum. Advice for one server alone could mean to wait for a leader that cannot come."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from caserver.health.faults import Fault
from caserver.remedies import Remedy, outside, run, runbook

_RECOVERY = runbook("lost-majority", to="recover the cluster")
# For a server that has the state only in its memory.
SAVE_STATE = outside("stop no server").then(run("backup", to="save the state at once"))


class Member(NamedTuple):
    """A listed server, as one server sees it."""

    name: str
    is_connected: bool
    lacks_vote: bool  # it is connected, and has said so; a server that is down may come back with its vote
    is_distrusted: bool = False  # its address answers, but without a common cluster secret


def other_secret(here: str) -> str:
    """Return what a failed handshake says about a peer. It proves neither who answers, nor whose secret is wrong."""
    return f"answers, but not with the cluster_secret of {here}"


def share_secret(here: str, distrusted: Sequence[str], *, has_majority: bool) -> Remedy:
    """Return the remedy for ``other_secret``. Only a server that a majority accepts may call its own secret the right one."""
    names = _names(distrusted)
    if has_majority:
        step = f"copy the cluster_secret of {here} to {names} as the first secret, keep the present one behind it, and restart {names}"
    else:
        compared = _names(sorted([here, *distrusted]))
        step = f"compare cluster_secret on {compared}, put the right one first and keep the other behind it, and restart that server"
    addresses = outside(f"correct the address of {names} in the `peer` blocks")
    return outside(step).otherwise(addresses, "if the secrets are already equal")


def no_leader(here: str, members: Sequence[Member]) -> Fault:
    """Return the fault of the server ``here``, which knows no leader. Only a leader gives a vote back, so lost votes stay lost."""
    quorum = len(members) // 2 + 1
    down = [member.name for member in members if not member.is_connected]
    possible = sum(not member.lacks_vote for member in members)
    if possible < quorum:
        lost = _names([member.name for member in members if member.lacks_vote])
        reason = f"no leader is known, and none can be elected: {lost} lost the data, so the voters are no majority"
        return Fault("NoLeader", reason, _RECOVERY if possible else runbook("restore", to="start from a backup"))
    if possible - len(down) >= quorum:
        return Fault("NoLeader", "no leader is known")
    distrusted = [member.name for member in members if member.is_distrusted]
    if not distrusted:
        return Fault("NoLeader", "no leader is known", _start(down).otherwise(_RECOVERY, _for_good(down)))
    # With the right secret, these servers may complete the majority.
    remedy = share_secret(here, distrusted, has_majority=len(members) - len(down) >= quorum)
    stopped = [name for name in down if name not in distrusted]
    reason = f"no leader is known: {'each of ' * (len(distrusted) > 1)}{_names(distrusted)} {other_secret(here)}"
    if stopped:
        remedy = _start(stopped).then(remedy)
    if possible - len(stopped) < quorum:
        remedy = remedy.otherwise(_RECOVERY, _for_good(stopped))
    return Fault("NoLeader", reason, remedy)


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


def _start(names: Sequence[str]) -> Remedy:
    return outside(f"start {_names(names)}, or repair the network connection")


def _names(names: Sequence[str]) -> str:
    return " and ".join(filter(None, [", ".join(names[:-1]), names[-1]]))
