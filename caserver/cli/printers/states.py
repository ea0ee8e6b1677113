"""The colours of the four states of a holder."""

from __future__ import annotations

from caserver.cli.printers.colour import Colour, paint
from caserver.health.holder_states import HolderState

_COLOURS: dict[str, Colour] = {
    HolderState.FAILING: Colour.BAD,
    HolderState.OFFLINE: Colour.WARNING,
    HolderState.UPDATING: Colour.WARNING,
    HolderState.CURRENT: Colour.GOOD,
}


def painted(state: str) -> str:
    """Return a state in its colour. Any other word stays plain."""
    return paint(state, _COLOURS[state]) if state in _COLOURS else state
