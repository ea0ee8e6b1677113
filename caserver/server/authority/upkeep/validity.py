"""Reports an active root or intermediate that is not valid now, and a rotation from the future. Pure functions."""

from __future__ import annotations

from typing import NamedTuple

from caserver.common.problems import Detailed, Problem
from caserver.common.text.times import format_time
from caserver.pki.certificates import describe
from caserver.server.authority.clock_guard import LIMIT
from caserver.server.authority.rotation.former_roots import way_back
from caserver.server.authority.rotation.preparation import BACKDATED
from caserver.server.state.stored.model import CARoot, CAState
from caserver.server.state.views.lifecycle import is_replaceable
from caserver.server.state.views.lineage import lineage


class _Repair(NamedTuple):
    advice: str
    command: str = ""  # if one command is the whole repair

    def of(self, code: str, fault: str) -> Problem:
        reason = f"{fault}; if the clocks of the servers are right, {self.advice}"
        return Detailed.of(code, reason, command=self.command)


def _run(words: str) -> _Repair:
    return _Repair(f"run: caserver {words}", f"caserver {words}")


def validity_problems(state: CAState, now: int, *, is_clock_trusted: bool) -> list[Problem]:
    """Return code and reason if the certificates of the CA allow no valid leaf, or none for former roots."""
    active = state.active_root
    if active is None:
        return [("CANotInitialized", "the CA has no active root yet")]
    root = f"the active root {active.id}"
    intermediate = f"the intermediate below the root {active.id}"
    if active.not_after <= now:
        may_rotate = is_clock_trusted and is_replaceable(state)  # other roots need a successor from their owner
        repair = "; if the clocks of the servers are right, run: caserver rotate" if may_rotate else ""
        return [("CARootExpired", f"{root} has expired; no leaf can be signed{repair}")]
    if lineage(active).usable_until <= now:
        return [("CAChainExpired", f"{intermediate} has expired; no leaf can be signed")]
    begins = max(lineage(active).usable_from, describe(lineage(active).issuer).not_before)
    if not is_clock_trusted:  # a server that is behind must not advise a rotation
        return []
    if begins <= now + LIMIT:
        return _early_rotation(state, active, now)
    fault = f"{root if active.not_before > now else intermediate} is not valid before {format_time(begins)}"
    return [_repair(state, active, now).of("CANotYetValid", fault)]


def _early_rotation(state: CAState, active: CARoot, now: int) -> list[Problem]:
    """Report the activation of an existing root by a clock that was ahead. Only its link and its times show that."""
    if state.former_root is None or active.activated_at - BACKDATED <= now + LIMIT:
        return []
    former = way_back(state, now)
    if former is not None and former.custody.has_top_key:
        repair = _Repair("run: caserver rotate undo; then repeat the change")
    elif active.custody.is_replaceable:
        repair = _run("rotate")
    else:
        repair = _Repair(
            "change to the former or another root, and back; for each, run: caserver config replace -config-file=FILE"
        )
    fault = (
        f"the root {active.id} was activated at {format_time(active.activated_at)}; until then former roots stay listed, "
        "and programs that know only those reject new leaves"
    )
    return [repair.of("RotatedInFuture", fault)]


def _repair(state: CAState, active: CARoot, now: int) -> _Repair:
    if lineage(active).usable_from <= now:
        return _run("roots renew-intermediate")
    if active.not_before <= now and active.custody.has_top_key:
        return _Repair("have the output of `caserver roots csr` signed, then run: caserver roots install-chain FILE")
    if (former := way_back(state, now)) is not None and former.custody.has_top_key:
        return _run("rotate undo")
    if active.custody.has_top_key:
        return _run("rotate -force-without-cross-signing")
    content = "a valid root of the provider, and ForceWithoutCrossSigning = true"
    return _Repair(f"write a configuration with {content}; then run: caserver config replace -config-file=FILE")
