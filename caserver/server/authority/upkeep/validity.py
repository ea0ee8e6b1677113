"""Reports an active root or intermediate that is not valid now, and a rotation from the future. Pure functions."""

from __future__ import annotations

from caserver.common.text.times import format_time
from caserver.health.faults import Fault
from caserver.pki.certificates import describe
from caserver.remedies import Remedy, outside, run, runbook
from caserver.server.authority.clock_guard import LIMIT
from caserver.server.authority.rotation.former_roots import way_back
from caserver.server.authority.rotation.preparation import BACKDATED
from caserver.server.authority.upkeep.forecast import new_chain, new_root
from caserver.server.state.stored.model import CARoot, CAState
from caserver.server.state.views.lineage import lineage

_CLOCKS = outside("check that the clocks of the servers are right")


def validity_faults(state: CAState, now: int, *, is_clock_trusted: bool) -> list[Fault]:
    """Return a fault if the certificates of the CA allow no valid leaf, or none for former roots."""
    active = state.active_root
    if active is None:
        return [Fault("CANotInitialized", "the CA has no active root yet")]
    root = f"the active root {active.id}"
    intermediate = f"the intermediate below the root {active.id}"
    if active.not_after <= now:
        successor = new_chain(active, below_new_root=True) if lineage(active).given else new_root(state, active)
        remedy = _CLOCKS.then(successor) if is_clock_trusted else _CLOCKS
        return [Fault("CARootExpired", f"{root} has expired; no leaf can be signed", remedy)]
    if lineage(active).usable_until <= now:
        remedy = _CLOCKS.then(new_chain(active)) if is_clock_trusted else _CLOCKS
        return [Fault("CAChainExpired", f"{intermediate} has expired; no leaf can be signed", remedy)]
    begins = max(lineage(active).usable_from, describe(lineage(active).issuer).not_before)
    if not is_clock_trusted:  # a server that is behind must not advise a rotation
        return []
    if begins <= now + LIMIT:
        return _early_rotation(state, active, now)
    reason = f"{root if active.not_before > now else intermediate} is not valid before {format_time(begins)}"
    return [Fault("CANotYetValid", reason, _CLOCKS.then(_repair(state, active, now)))]


def _early_rotation(state: CAState, active: CARoot, now: int) -> list[Fault]:
    """Report the activation of an existing root by a clock that was ahead. Only its link and its times show that."""
    if state.former_root is None or active.activated_at - BACKDATED <= now + LIMIT:
        return []
    former = way_back(state, now)
    if former is not None and former.custody.has_top_key:
        repair = run("rotate undo").then(outside("repeat the change"))
    elif active.custody.is_replaceable:
        repair = run("rotate")
    else:
        repair = runbook("rotate", to="change to the former or another root, and back")
    reason = (
        f"the root {active.id} was activated at {format_time(active.activated_at)}; until then former roots stay listed, "
        "and programs that know only those reject new leaves"
    )
    return [Fault("RotatedInFuture", reason, _CLOCKS.then(repair))]


def _repair(state: CAState, active: CARoot, now: int) -> Remedy:
    if lineage(active).usable_from <= now:
        return run("roots renew-intermediate")
    if active.not_before <= now and active.custody.has_top_key:
        return new_chain(active)
    if (former := way_back(state, now)) is not None and former.custody.has_top_key:
        return run("rotate undo")
    # The active root cannot cross-sign, because it is not valid.
    forced = run(
        "rotate -force-without-cross-signing",
        to="sign again, although services reject new leaves until they have the new root",
    )
    return (
        forced
        if active.custody.has_top_key
        else outside("make a valid root the default issuer of the provider").then(forced)
    )
