"""Raises the cluster level: by itself in a new cluster, otherwise only when an operator finishes an upgrade."""

from __future__ import annotations

from functools import partial

import structlog

from caserver.common.environment import Clock, epoch_seconds
from caserver.server.authority.writes import Attempt, Submit, Write
from caserver.server.operations.cluster import FinishUpgrade, UpgradeFinished
from caserver.server.replication.levels import highest_level, require_known
from caserver.server.replication.log import Log, submit
from caserver.server.state.stored.commands import RaiseLevel
from caserver.server.state.stored.results import Applied

_log = structlog.get_logger("caserver.authority.upgrade")


async def finish_upgrade(log: Log, clock: Clock, write: Write, _request: FinishUpgrade) -> UpgradeFinished:
    """Raise the level to that of the newest release; Conflict unless every server is connected and knows it."""

    async def decide(attempt: Attempt) -> UpgradeFinished:
        level = highest_level(log.leadership)
        if level > attempt.state.level:
            require_known(log.leadership, level)
            await _commit_level(attempt.submit, clock, level)
        return UpgradeFinished(log.state.level, log.state.index)

    return await write.each_time(decide)


async def raise_level(log: Log, clock: Clock, level: int) -> None:
    """Commit ``level``, which every server must know, unless the cluster has reached it."""
    if level > log.state.level:
        await _commit_level(partial(submit, log), clock, level)


async def _commit_level(propose: Submit, clock: Clock, level: int) -> None:
    if isinstance(await propose(RaiseLevel(epoch_seconds(clock), level)), Applied):
        _log.info("cluster level raised", cluster_level=level)
