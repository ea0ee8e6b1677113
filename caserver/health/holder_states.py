"""The four states in which people see a holder. The servers send them; commands derive them for older servers."""

from __future__ import annotations

from enum import StrEnum
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from caserver.common.answers.holders import Straggler

_SILENT = frozenset({"Silent", "NoNewLeaf", "Ended", "Replaced"})  # reasons


class HolderState(StrEnum):
    """The state of a holder, the most urgent first."""

    FAILING = "failing"  # it needs a repair
    OFFLINE = "offline"  # it is out of contact, and its program may still run
    UPDATING = "updating"  # it has not confirmed a change yet
    CURRENT = "current"


def state_for(reason: str, presence: str, *, has_failed: bool, is_behind: bool) -> HolderState:
    """Return the state for the facts of a finding.

    A holder that stops after a failure stays failing, because its next start would fail in the same way.
    """
    if has_failed or reason == "Denied":
        return HolderState.FAILING
    is_silent = is_behind and reason in _SILENT and presence != "connected"  # an older server knows no presence
    if presence == "away" or is_silent or (is_behind and reason == "Removed"):
        return HolderState.OFFLINE
    return HolderState.UPDATING if is_behind else HolderState.CURRENT


def state_of(holder: Straggler) -> str:
    """Return the state of a holder in the answer of any release."""
    return holder.get("State") or state_for(
        holder.get("Reason", ""),
        holder.get("Presence", ""),
        has_failed=bool(holder.get("IsFailing") or holder.get("LastFailure")),
        is_behind=holder.get("IsBehind", True),
    )
