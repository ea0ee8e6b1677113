"""``apply`` for dismissed, stranded and failing holders. All entries end with their leaves."""

from __future__ import annotations

from immutables import Map
from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from caserver.server.state.machine.request_ids import refuse_duplicate, with_request
from caserver.server.state.machine.restore_inputs import RestoreInputs
from caserver.server.state.stored.holders import Dismissal, LastFailure
from caserver.server.state.stored.model import CAState, RequestRecord
from caserver.server.state.stored.results import Applied, Result
from caserver.server.state.stored.revocation_commands import DismissProcesses, EndExcusals, KeepFailures, KeepStranded


def dismiss_processes(state: CAState, command: DismissProcesses) -> tuple[CAState, Result]:
    """Store the dismissals."""
    if (refusal := refuse_duplicate(state, command.request_id)) is not None:
        return state, refusal
    index = state.next_index
    added = dict.fromkeys(command.exemption.ids, Dismissal(command.exemption.at, command.until))
    return replace(
        state,
        index=index,
        dismissed=(state.dismissed or Map()).update(added) or UNSET,
        requests=with_request(state, command.request_id, RequestRecord(command.at, index, "dismissed")),
    ), Applied(index)


def end_exemptions(state: CAState, command: EndExcusals) -> tuple[CAState, Result]:
    """Remove the skips and dismissals."""
    ids = set(command.exemption.ids)
    until = command.exemption.at
    dismissed = Map(
        {name: found for name, found in (state.dismissed or Map()).items() if name not in ids or found.at > until}
    )
    revocation = state.revocation
    if revocation and revocation.job:
        skipped = Map({name: at for name, at in revocation.job.skipped.items() if name not in ids or at > until})
        revocation = replace(revocation, job=replace(revocation.job, skipped=skipped))
    index = state.next_index
    return replace(state, index=index, dismissed=dismissed or UNSET, revocation=revocation), Applied(index)


def keep_stranded(state: CAState, command: KeepStranded) -> tuple[CAState, Result]:
    """Store the latest leaf of each holder and service, but no more leaves than the ledger has room for."""
    leaves = {(leaf.service, leaf.holder): leaf for leaf in (*(state.stranded or ()), *command.leaves)}
    index = state.next_index
    return replace(state, index=index, stranded=(*leaves.values(),)[-state.ledger.leaves_max :] or UNSET), Applied(
        index
    )


def keep_failures(state: CAState, command: KeepFailures) -> tuple[CAState, Result]:
    """Store and remove failures."""
    with (state.failures or Map()).mutate() as failures:
        for key, failure in command.changes:
            if failure is None:
                failures.pop(key, None)
            else:
                failures[key] = failure
        kept = failures.finish()
    index = state.next_index
    return replace(state, index=index, failures=kept or UNSET), Applied(index)


def without_expired_holders(state: CAState, now: int) -> CAState:
    """Return the state without the entries of holders whose leaves have expired."""
    dismissed = Map({name: found for name, found in (state.dismissed or Map()).items() if found.until > now})
    stranded = tuple(leaf for leaf in state.stranded or () if leaf.not_after > now)
    failures = Map({key: failure for key, failure in (state.failures or Map()).items() if failure.not_after > now})
    return replace(state, dismissed=dismissed or UNSET, stranded=stranded or UNSET, failures=failures or UNSET)


def restored_dismissals(restore: RestoreInputs) -> Map[str, Dismissal] | UnsetType:
    """Keep the dismissals of a running CA: a restore brings no machine back, and a call may have ended an older dismissal."""
    return restore.cluster.dismissed if restore.is_same_ca else restore.snapshot.dismissed


def restored_failures(restore: RestoreInputs) -> Map[str, LastFailure] | UnsetType:
    """Return the failures of both states: a restore repairs no host."""
    return (restore.snapshot.failures or Map()).update(restore.cluster.failures or Map()) or UNSET
