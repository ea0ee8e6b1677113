"""Explains to an operator why a new cluster cannot elect its first leader."""

from __future__ import annotations

from collections.abc import Sequence

from caserver.health.faults import Fault
from caserver.health.links import LinkFault, repair_links
from caserver.remedies import Remedy, outside, runbook
from caserver.server.raft.entries import FIRST_INDEX
from caserver.server.raft.members import WITH_VOTE, WITHOUT_ENTRIES, Members
from caserver.server.raft.messages import Stage

_NOT_FORMED = "a new cluster elects its first leader once every listed server takes part; missing: "
_NOT_RESUMED = "after -restore, an import or a migration, the first election waits for every listed server; missing: "
_AS_NEW = "without -rejoin"
_SAME_STATE = "with the same backup or import and the same ca_config"
_NEW_CA = outside("remove -rejoin and join_existing, and empty the data directory of this server")
_NOTHING_TO_REJOIN = Fault(
    "NotFounded",
    "there is nothing to rejoin: no server of this cluster ever held an entry",
    runbook("restore", to="start all servers from a backup").otherwise(_NEW_CA, "only if you want a new CA"),
)
_WRONG_PEERS = outside(
    "move the data directories away, and prepare the servers with `caserver init` and its flag -restore"
)


def obstacle(members: Members) -> Fault | None:
    """Return the reason with the remedy; None in a cluster that is not new."""
    if members.stage is Stage.LEARNER:
        if not _nobody_has_entries(members):
            return None
        return _not_resumed({"this server": ""}, ["this server"]) if _has_import(members) else _NOTHING_TO_REJOIN
    needed = {Stage.EMPTY: WITHOUT_ENTRIES, Stage.FORMING: WITH_VOTE}.get(members.stage)
    if needed is None:
        return None
    views = {peer: members.peers[peer] for peer in members.others}
    missing = {peer: _shown(members, peer) for peer, view in views.items() if view.stage not in needed}
    if faults := {peer: fault for peer in views if (fault := members.link_fault(peer))}:
        return _with_link_faults(members, missing, faults)
    if not _has_import(members):
        return Fault("NotFounded", _NOT_FORMED + _listed(missing), _start(missing)) if missing else None
    index, latest = max(((view.snapshot_index, peer) for peer, view in views.items()), default=(0, ""))
    if not missing and index > members.origin:
        missing = {latest: "it has the most recent state"}
    learners = [peer for peer in missing if views[peer].stage is Stage.LEARNER]
    return _not_resumed(missing, learners) if missing else None


def _with_link_faults(members: Members, missing: dict[str, str], faults: dict[str, LinkFault]) -> Fault:
    """The servers with ``faults`` run, so only the other missing ones must be started."""
    heading, how = (_NOT_RESUMED, _SAME_STATE) if _has_import(members) else (_NOT_FORMED, _AS_NEW)
    connected = 1 + sum(members.peers[peer].linked for peer in members.others)
    remedy = repair_links([*faults.values()], has_majority=2 * connected > len(members.servers))
    if others := {peer: why for peer, why in missing.items() if peer not in faults}:
        remedy = _start(others, how).then(remedy)
    reasons = missing | {peer: f"it {fault.text}" for peer, fault in faults.items()}
    return Fault("NotFounded", heading + _listed(reasons), remedy)


def _start(missing: dict[str, str], how: str = _AS_NEW) -> Remedy:
    return outside(f"start {', '.join(missing)} {how}, and check that the servers reach each other")


def _not_resumed(missing: dict[str, str], learners: Sequence[str]) -> Fault:
    """The ``learners`` have begun to join, so they ignore a backup or import. One may hold the only copy of a state."""
    start = _start(missing, _SAME_STATE)
    if learners:
        moved = outside(f"move the data directory of {', '.join(learners)} away")
        start = moved.then(_start(missing, f"{_SAME_STATE}, {_AS_NEW}"))
    remedy = start.otherwise(_WRONG_PEERS, "if the `peer` blocks are wrong").otherwise(
        runbook("lost-majority"), "only if the data of a server is lost"
    )
    return Fault("NotFounded", _NOT_RESUMED + _listed(missing), remedy)


def _listed(missing: dict[str, str]) -> str:
    return ", ".join(f"{peer} ({why})" if why else peer for peer, why in missing.items())


def _has_import(members: Members) -> bool:
    """Whether a server of this cluster without entries began with a state."""
    return members.origin > FIRST_INDEX or any(view.snapshot_index for view in members.peers.values())


def _nobody_has_entries(members: Members) -> bool:
    stages = {view.stage for view in members.peers.values()}
    return bool(stages) and stages <= WITHOUT_ENTRIES | {Stage.LEARNER}


def _shown(members: Members, peer: str) -> str:
    stage = members.peers[peer].stage
    if stage is Stage.UNKNOWN:
        return "not heard since this server started"
    if stage is Stage.LEARNER and _nobody_has_entries(members) and not _has_import(members):
        return "learner: remove -rejoin and join_existing there, and empty its data directory"
    return stage.value
