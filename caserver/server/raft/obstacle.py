"""Explains to an operator why a new cluster cannot elect its first leader."""

from __future__ import annotations

from caserver.server.raft.entries import FIRST_INDEX
from caserver.server.raft.members import WITH_VOTE, WITHOUT_ENTRIES, Members
from caserver.server.raft.messages import Stage

_NOT_FORMED = "a new cluster elects its first leader once every listed server takes part; missing: "
_NOT_RESUMED = (
    "after -restore, an import or a migration, the first election waits for every listed server; missing: {}. "
    "With -restore, give each the same file and ca_config; if the `peer` blocks are wrong, move the data directories "
    "away and use `caserver init -restore`. Otherwise, if the data of a server "
    "is lost, stop all, run `caserver recover export` on the others, and `caserver recover import` on all"
)
_NOTHING_TO_REJOIN = (
    "there is nothing to rejoin: no server of this cluster ever held an entry; "
    "if its data is lost, start all with -restore; for a new CA, remove -rejoin and join_existing, and empty the data "
    "directory of this server"
)


def obstacle(members: Members) -> str | None:
    """Return the reason with the remedy; None in a cluster that is not new."""
    if members.stage is Stage.LEARNER:
        reason = _NOT_RESUMED.format("this server") if _has_import(members) else _NOTHING_TO_REJOIN
        return reason if _nobody_has_entries(members) else None
    needed = {Stage.EMPTY: WITHOUT_ENTRIES, Stage.FORMING: WITH_VOTE}.get(members.stage)
    if needed is None:
        return None
    views = {peer: members.peers[peer] for peer in members.others}
    missing = [f"{peer} ({_shown(members, view.stage)})" for peer, view in views.items() if view.stage not in needed]
    if not _has_import(members):
        return _NOT_FORMED + ", ".join(missing) if missing else None
    index, latest = max(((view.snapshot_index, peer) for peer, view in views.items()), default=(0, ""))
    if not missing and index > members.origin:
        missing = [f"{latest} (it has the most recent state)"]
    return _NOT_RESUMED.format(", ".join(missing)) if missing else None


def _has_import(members: Members) -> bool:
    """Whether a server of this cluster without entries began with a state."""
    return members.origin > FIRST_INDEX or any(view.snapshot_index for view in members.peers.values())


def _nobody_has_entries(members: Members) -> bool:
    stages = {view.stage for view in members.peers.values()}
    return bool(stages) and stages <= WITHOUT_ENTRIES | {Stage.LEARNER}


def _shown(members: Members, stage: Stage) -> str:
    if stage is Stage.UNKNOWN:
        return "not heard since this server started"
    if stage is Stage.LEARNER and _nobody_has_entries(members) and not _has_import(members):
        return "learner: remove -rejoin and join_existing there, and empty its data directory"
    return stage.value
