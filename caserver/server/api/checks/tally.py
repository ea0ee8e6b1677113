"""Counts the findings for the metric. The leader judges, and the followers repeat its counts."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from math import inf

import structlog

from caserver.common.awaiting import shielded, wait_at_most
from caserver.errors import CaserverError
from caserver.health.codes import CODES
from caserver.health.judgement import judge
from caserver.server.acl.permissions import Caller
from caserver.server.api.call import NodeView
from caserver.server.api.checks.gathering import Gathering, follows_same_leader, index_of_leader
from caserver.server.operations.health import CountFindings, FindingsCounted
from caserver.server.operations.table import Handlers

_PROMPT = 0.5  # seconds that a scrape waits; then it gets the former counts, because a server may hang
_AGE_MAX = 150.0  # seconds for which the former counts may stand in
_WALKED_PER_SECOND = 1000  # hosts and leaves; a large cluster is judged less often
_PAUSE_MAX = 60  # seconds
_NOT_CHECKED = "NotChecked", str(CODES["NotChecked"].severity)
_UNKNOWN = FindingsCounted(((*_NOT_CHECKED, 1),))
_CUT_OFF = FindingsCounted((("LeaderUnreachable", str(CODES["LeaderUnreachable"].severity), 1),))

_log = structlog.get_logger("caserver.api.checks")


class Tally:
    """The latest counts of this server."""

    def __init__(self, node: Callable[[], NodeView]) -> None:
        self._node = node
        self._counting: asyncio.Future[None] | None = None
        self._latest = _UNKNOWN
        self._counted_at = -inf  # monotonic
        self.handlers: Handlers = {CountFindings: self._answer}

    async def promptly(self) -> FindingsCounted:
        """Return the present counts, or the former ones rather than wait."""
        clock = self._node().clock
        await wait_at_most(clock, _PROMPT, self._refreshed())
        return self._latest if clock.monotonic() - self._counted_at < _AGE_MAX else _UNKNOWN

    async def _answer(self, _caller: Caller, _request: CountFindings) -> FindingsCounted:
        await self._refreshed()
        return self._latest

    def _refreshed(self) -> asyncio.Future[None]:
        if self._counting is None or self._counting.done():
            self._counting = asyncio.ensure_future(self._refresh())
        return shielded(self._counting)

    async def _refresh(self) -> None:
        node = self._node()
        walked = len(node.log.state.acl.hosts) + node.log.state.ledger.leaf_count
        if node.clock.monotonic() - self._counted_at < min(_PAUSE_MAX, walked // _WALKED_PER_SECOND):
            return
        try:
            self._latest = await self._count(node)
        except CaserverError:
            self._latest = _UNKNOWN
        except Exception:  # noqa: BLE001 - a bug in a rule must not hide the other metrics; it is logged with its traceback
            _log.exception("cannot count the findings")
            self._latest = _UNKNOWN
        self._counted_at = node.clock.monotonic()

    async def _count(self, node: NodeView) -> FindingsCounted:
        if not node.serves_ca():
            return FindingsCounted(())
        leader = node.log.leadership.leader
        if leader is not None and leader != node.node_name:
            return await _of_leader(node)
        # The token of a scrape has only agent:read. It gets codes and numbers, but no names.
        facts = await Gathering(node, node.telemetry.dispatcher.read_own, lambda _: True, node.surveyor.current).facts()
        judgement = node.sightings.aged(judge(facts), node.clock.monotonic())
        counts = Counter((check.code, str(check.severity)) for check in judgement.findings)
        counts.update(_NOT_CHECKED for _ in judgement.unread)
        return FindingsCounted(tuple((code, severity, count) for (code, severity), count in sorted(counts.items())))


async def _of_leader(node: NodeView) -> FindingsCounted:
    """Ask the leader for its counts. The first request waits out an election, and tries the connection."""
    leadership = node.log.leadership
    try:
        await index_of_leader(node)
    except CaserverError:
        return _CUT_OFF if follows_same_leader(leadership, node.log.leadership) else _UNKNOWN
    if node.log.state.level < CountFindings.operation.level:
        return FindingsCounted(())
    leader = node.log.leadership.leader
    if leader is None or leader == node.node_name:
        return _UNKNOWN
    return await node.leader.ask(leader, Caller(source=node.node_name), CountFindings())
