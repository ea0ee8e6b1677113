"""Keeps ``spiffe_sequence`` rising, on the leader.

A new cluster from a backup has a lower index than the lost one, and so may a cluster after an offline recovery. The first is
known from the state. For the second, a cluster with partners or JWT-SVIDs raises the number in each term.

The new number is the time in microseconds. It is higher than every earlier number only if the clock is not behind now, and
no leader's clock was ahead before. A new cluster from a backup serves no bundle until it has raised the number.
"""

from __future__ import annotations

from caserver.common.environment import Clock, epoch_seconds
from caserver.server.authority.clock_guard import ClockGuard
from caserver.server.replication.log import Log, commit
from caserver.server.state.machine.federation_apply import sequence_of
from caserver.server.state.stored.commands import RaiseSequence


async def raise_sequence(log: Log, guard: ClockGuard, clock: Clock) -> None:
    """Raise the number at the start of a term, if it may have fallen; Unavailable if that needs a clock, and it is wrong."""
    is_due = sequence_of(log.state) is None
    if is_due:
        guard.require()
    if is_due or ((log.state.federation or log.state.jwt) and guard.fault() is None):
        await commit(log, RaiseSequence(epoch_seconds(clock)))
