"""The holders as every signal shows them: commands, metrics and the page."""

from __future__ import annotations

from msgspec import Struct

from caserver.environment import Clock, epoch_seconds
from caserver.node.receipts import Receipts
from caserver.state.evidence import Evidence, Timing, weigh
from caserver.state.holders import Census
from caserver.state.model import CAState
from caserver.state.reported import Goal


class Survey(Struct, frozen=True):
    """All holders, and their comparison with the present roots."""

    census: Census
    evidence: Evidence
    timing: Timing


async def survey(receipts: Receipts, state: CAState, clock: Clock) -> Survey:
    """Count and judge all holders. The work grows with their number."""
    census = await receipts.census(state, always=True)
    timing = Timing.of(state, epoch_seconds(clock), receipts.window(state), at_most=receipts.running_for)
    return Survey(census, weigh(state, census, Goal.of_today(state), timing), timing)
