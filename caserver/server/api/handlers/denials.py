"""Handlers that deny services new leaves, and allow them again."""

from __future__ import annotations

from datetime import datetime

from caserver.errors import InvalidRequest
from caserver.server.api.call import Call, NodeView, Reply, json_reply
from caserver.server.api.documents.ca import Count, Document, instant
from caserver.server.api.freshness import reached
from caserver.server.api.handlers.connect_ca import check_ca
from caserver.server.operations.ca import ChangeDenial


class Denial(Document, frozen=True):
    """A denied or allowed service, and its leaves that are still valid."""

    service: str
    denied: bool
    leaves: Count
    last_leaf_expires_at: datetime | None


async def deny(node: NodeView, call: Call) -> Reply:
    """Refuse all new leaves for a service, and delete its cached keys on all servers."""
    return await _change(node, call, denied=True)


async def allow(node: NodeView, call: Call) -> Reply:
    """Let a denied service get new leaves again."""
    return await _change(node, call, denied=False)


async def _change(node: NodeView, call: Call, *, denied: bool) -> Reply:
    check_ca(node, call)
    call.options.only("plan", "service")
    service = call.options.flags.get("service", "")
    if not service:
        raise InvalidRequest("Must specify the service with ?service=")
    request = ChangeDenial(service, denied, dry_run=call.options.flag("plan"))
    answer = await node.leader.execute(call.writer(node, request, denied), request)
    await reached(node, answer.index)
    expires = None if answer.last_expires_at is None else instant(answer.last_expires_at)
    return json_reply(node, call, Denial(service, denied, answer.leaves, expires))
