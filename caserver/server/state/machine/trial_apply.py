"""``apply`` for the trial of ML-DSA chains. The state has only its ID; the leader keeps its chains in memory."""

from __future__ import annotations

from msgspec import UNSET
from msgspec.structs import replace

from caserver.server.state.stored.commands import SetTrial
from caserver.server.state.stored.model import CAState
from caserver.server.state.stored.results import Applied, Result


def set_trial(state: CAState, command: SetTrial) -> tuple[CAState, Result]:
    """Begin or end a trial. The beginning ends every wait for the roots, because holders read the ID beside them."""
    index = state.next_index
    if command.is_open:
        return replace(state, index=index, roots_index=index, trial=command.trial_id), Applied(index)
    return replace(state, index=index, trial=UNSET if state.trial == command.trial_id else state.trial), Applied(index)
