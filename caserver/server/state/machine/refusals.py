"""When ``apply`` refuses a command about roots or leaves. Pure functions."""

from __future__ import annotations

from caserver.server.state.machine.expiry import kept_until, may_prune
from caserver.server.state.machine.request_ids import refuse_duplicate
from caserver.server.state.stored.commands import (
    ActivateRoot,
    PruneRoots,
    SetIntermediate,
)
from caserver.server.state.stored.model import (
    CARoot,
    CAState,
    Index,
    LeafBatch,
)
from caserver.server.state.stored.results import Reason, Refused


def refuse_busy(state: CAState, expect_epoch: int) -> Refused | None:
    """Refuse a command during a change, or for another CA epoch."""
    if state.change is not None:
        return Refused(Reason.CHANGE_IN_PROGRESS, f"request {state.change.request_id} is in progress")
    return None if expect_epoch == state.ca_epoch else stale_epoch(state, expect_epoch)


def refuse_write(state: CAState, request_id: str, expect_index: Index, expect_epoch: int) -> Refused | None:
    """Refuse a write that was decided on another configuration, or during a change."""
    if state.configuration is None:
        return Refused(Reason.NOT_INITIALIZED)
    refusal = refuse_duplicate(state, request_id) or refuse_busy(state, expect_epoch)
    if refusal is not None:
        return refusal
    if expect_index != state.configuration.modify_index:
        detail = f"decided on {expect_index}, the configuration is at {state.configuration.modify_index}"
        return Refused(Reason.STALE_INDEX, detail)
    return None


def refuse_other_change(state: CAState, request_id: str) -> Refused | None:
    """Refuse a command unless its change is the announced one."""
    if state.change is None:
        return Refused(Reason.NO_SUCH_CHANGE, "no change is in progress")
    if state.change.request_id != request_id:
        return Refused(Reason.NO_SUCH_CHANGE, f"request {state.change.request_id} is in progress")
    return None


def refuse_completion(state: CAState, command: ActivateRoot) -> Refused | None:
    """Refuse a root that does not complete the announced change."""
    refusal = _refuse_announced(state, command.request_id, command.expect_epoch, renew=False)
    if refusal is not None:
        return refusal
    root = command.root
    if not (root.id and root.pem and root.not_before < root.not_after):
        return Refused(Reason.INVALID, "the new root has no id, no certificate or no lifetime")
    return None


def refuse_renewal(state: CAState, command: SetIntermediate) -> Refused | None:
    """Refuse an intermediate that does not fit the state."""
    refusal = _refuse_announced(state, command.request_id, command.expect_epoch, renew=True)
    if refusal is not None:
        return refusal
    root = state.root(command.root_id)
    if root is None:
        return Refused(Reason.NO_SUCH_ROOT, f"{command.root_id} is not listed")
    return None if root.active else Refused(Reason.ROOT_NOT_ACTIVE, f"{command.root_id} was rotated out")


def _refuse_announced(state: CAState, request_id: str, expect_epoch: int, *, renew: bool) -> Refused | None:
    """Refuse to complete a change that was not announced like this."""
    refusal = refuse_other_change(state, request_id)
    if refusal is not None:
        return refusal
    if state.change is not None and state.change.renew != renew:
        return Refused(Reason.NO_SUCH_CHANGE, f"request {request_id} is a {'rotation' if renew else 'renewal'}")
    return None if expect_epoch == state.ca_epoch else stale_epoch(state, expect_epoch)


def refuse_prune(state: CAState, command: PruneRoots) -> Refused | None:
    """Refuse the removal of roots that must stay."""
    if not command.root_ids:
        return Refused(Reason.INVALID, "no root is named")
    for root_id in command.root_ids:
        root = state.root(root_id)
        if root is None:
            return Refused(Reason.NO_SUCH_ROOT, f"{root_id} is not listed")
        if not may_prune(root, command.at) and (root.active or not command.request_id):
            return Refused(Reason.ROOT_STILL_NEEDED, f"{root_id} is needed {_needed_until(root)}")
    return None


def _needed_until(root: CARoot) -> str:
    last = kept_until(root)
    return "as long as it is active" if last is None else f"until {last} (epoch seconds)"


def stale_epoch(state: CAState, decided_on: int) -> Refused:
    """Return the refusal of a command that was decided in another CA epoch."""
    return Refused(Reason.STALE_EPOCH, f"decided on epoch {decided_on}, the CA is at {state.ca_epoch}")


def is_valid(batch: LeafBatch, root: CARoot) -> bool:
    """Return whether the ledger can take a batch under this root."""
    return bool(
        batch.services
        and len(batch.services) == len(batch.serials)
        and all(batch.services)
        and all(serial is None or serial > 0 for serial in batch.serials)
        and batch.not_before < batch.not_after <= root.not_after
    )
