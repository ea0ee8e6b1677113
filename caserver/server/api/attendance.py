"""Lets a blocking query show that its holder is connected."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from caserver.errors import InvalidQuery
from caserver.pki.effect_report import ANNOUNCED, REPORTER
from caserver.pki.spiffe import check_service_name
from caserver.server.acl.permissions import SERVICE_WRITE
from caserver.server.api.call import Call, NodeView
from caserver.server.api.freshness import refresh
from caserver.server.holders.attendance import reader_of


@asynccontextmanager
async def attending(node: NodeView, call: Call, service: str = "") -> AsyncIterator[None]:
    """Count the caller of a blocking query as connected during the block. With ``service``, it waits for that cached leaf."""
    if not (holder := await _holder(node, call) if call.options.index else ""):
        yield
        return
    given = call.options.flags.get(REPORTER, "")
    reporter = given if ANNOUNCED.fullmatch(given) else ""
    if service:
        check_service_name(service)  # a name that is not valid UTF-8 can be neither sent nor stored
        reporter = reader_of(service)
    contacts = node.receipts.presence
    contacts.begin(holder, reporter)
    try:
        yield
    finally:
        contacts.end(holder, reporter)


async def _holder(node: NodeView, call: Call) -> str:
    """Return nothing for a caller that can be no holder. Everybody may read the roots, and must not fill the table."""
    if call.options.token and node.gate.is_valid(call.options.token) is False:
        await refresh(node, call.options)  # this server may lack the latest login, and the query may last half an hour
    if node.gate.is_valid(call.options.token) is False and not node.gate.allows(call.caller(node), SERVICE_WRITE):
        return ""
    try:
        return call.holder(node)
    except InvalidQuery:  # a read of the roots has always ignored this parameter
        return ""
