"""The table of all operations, collected from their declarations.

Any server sends requests of its clients to the leader (``node.to_leader``), which checks the permission again and calls
the handler (``authority.dispatch``). Frames, retries and the check of the cluster level follow from this table.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from caserver.server.acl.permissions import Caller
from caserver.server.operations import (
    acl,
    ca,
    cluster,
    federation,
    grants,
    health,
    jwts,
    login,
    pods,
    post_quantum,
    receipts,
    revocation,
)
from caserver.server.operations.request import Answer, Operation, Request
from caserver.server.replication.levels import highest_level, require_known, require_level
from caserver.server.replication.log import Log

OPERATIONS: Mapping[type[Request[Any]], Operation[Any]] = {
    each: each.operation
    for module in (acl, ca, cluster, federation, grants, health, jwts, login, pods, post_quantum, receipts, revocation)
    for each in vars(module).values()
    if hasattr(each, "operation")
}

Handler = Callable[[Caller, Any], Awaitable[Answer]]
Handlers = Mapping[type[Request[Any]], Handler]


def require_level_of(request: Request[Any], log: Log) -> None:
    """Raise Conflict if the cluster is not ready for the level of a request."""
    level = request.operation.level
    if level > log.state.level and isinstance(request, cluster.FinishUpgrade):  # the leader may not know it
        require_known(log.leadership, max(level, highest_level(log.leadership)))
    else:
        require_level(log.state, log.leadership, level, type(request).__name__)
