"""Decides when a look at the holders of a revocation needs a census, and when the last one is enough."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence

from msgspec import Struct

from caserver.common.environment import Clock
from caserver.common.long_work import in_turns
from caserver.server.holders.census import Census, TakeCensus
from caserver.server.holders.disturbances import disturbance
from caserver.server.holders.evidence import Evidence, Timing, weighing
from caserver.server.holders.records import Records
from caserver.server.holders.reported import Goal
from caserver.server.holders.running_count import RunningCount, lasts_in_change, watched_accounts
from caserver.server.replication.log import Log
from caserver.server.replication.selectors import links
from caserver.server.state.stored.model import CAState, RootID


def occasion_of(state: CAState) -> object:
    """Select the parts of the state whose change outdates a look."""
    return state.roots_index, state.revocation, state.dismissed


class Counted(Struct, frozen=True):
    """A census, and its evidence for one step."""

    census: Census
    count: RunningCount
    taken_at: float  # monotonic
    basis: object  # its change outdates the census
    occasion: object  # its change outdates only the evidence


class Counts:
    """Takes the censuses of a revocation, and keeps the last one."""

    def __init__(self, log: Log, *, census: TakeCensus, records: Records, clock: Clock) -> None:
        self._log = log
        self._census = census
        self._records = records
        self._clock = clock
        self._turn = asyncio.Lock()  # a reader that waits for the census of the leader needs none of its own
        self._kept: Counted | None = None

    async def count(
        self, state: CAState, going: Sequence[RootID], timing: Timing, *, suffices: Callable[[Evidence], bool]
    ) -> tuple[Counted, bool]:
        """Return the holders, and whether a census has just found them. ``suffices`` judges the evidence without one."""
        if occasion_of(state) != occasion_of(self._log.state):  # a plan
            return await self._take(state, going, timing), True
        # On a busy leader, a census takes many seconds. Meanwhile the former count shows the progress, however old it is.
        if self._turn.locked() and (kept := self._kept) and kept.occasion == (occasion_of(state), going):
            await self._follow(kept, state)
            if kept.basis == self._basis(state) and suffices(kept.count.evidence):
                return kept, False
        async with self._turn:
            kept = await self._continued(state, going, timing)
            if kept and suffices(kept.count.evidence):
                self._kept = kept
                return kept, False
            if kept:  # it only says that nobody is awaited, and would stay in memory beside the next census
                self._kept = None
                del kept
            self._kept = await self._take(state, going, timing)
            return self._kept, True

    def forget(self) -> None:
        """Free the memory of the last census."""
        self._kept = None

    async def _continued(self, state: CAState, going: Sequence[RootID], timing: Timing) -> Counted | None:
        """Return the last census with the reports since then; None if it is outdated.

        The census that has permitted a step also names the holders that must follow it.
        """
        kept = self._kept
        if kept is None or kept.basis != self._basis(state) or not await self._holds(kept, state):
            return None
        if kept.occasion == (occasion_of(state), going):
            return kept
        if kept.count.has_news:
            return None
        kept = await self._weighed(state, going, timing, kept.census, kept.taken_at, kept.basis)
        return kept if await self._holds(kept, state) else None

    async def _holds(self, kept: Counted, state: CAState) -> bool:
        if kept.count.holds(self._clock.monotonic()):
            await self._follow(kept, state)
        return kept.count.holds(self._clock.monotonic())

    async def _follow(self, kept: Counted, state: CAState) -> None:
        await in_turns(self._clock, kept.count.following(state, self._records))

    async def _take(self, state: CAState, going: Sequence[RootID], timing: Timing) -> Counted:
        basis = self._basis(state)
        census = await self._census(state, always=True)
        return await self._weighed(state, going, timing, census, self._clock.monotonic(), basis)

    async def _weighed(
        self, state: CAState, going: Sequence[RootID], timing: Timing, census: Census, taken_at: float, basis: object
    ) -> Counted:
        goal = Goal.without(state, going)
        evidence = await in_turns(self._clock, weighing(state, census, goal, timing, going=going))
        watched = await in_turns(self._clock, watched_accounts(census, evidence))
        lasts = lasts_in_change(len(census.holdings), timing)
        count = RunningCount(
            state, census, evidence, goal, timing, going=going, watched=watched, now=taken_at, lasts=lasts
        )
        return Counted(census, count, taken_at, basis, (occasion_of(state), going))

    def _basis(self, state: CAState) -> object:
        leadership = self._log.leadership
        decisions = state.revocation and state.revocation.stolen, state.dismissed
        return (
            state.active_root and state.active_root.id,
            decisions,
            disturbance(state, leadership),
            links(state, leadership),
        )
