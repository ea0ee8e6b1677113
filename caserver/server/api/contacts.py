"""Lets a blocking query show that its holder is connected, and tells an agent if its query cannot show that."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from msgspec.structs import replace

from caserver.common.net.signs_of_life import DIGEST
from caserver.errors import InvalidQuery
from caserver.pki.effect_report import ANNOUNCED, HEADER, REPORTER
from caserver.pki.spiffe import check_service_name
from caserver.server.acl.permissions import SERVICE_WRITE
from caserver.server.api.call import Call, NodeView, Reply
from caserver.server.api.freshness import refresh
from caserver.server.holders.contacts import WITHOUT_TOKEN, reader_of


@asynccontextmanager
async def as_connected(node: NodeView, call: Call, service: str = "") -> AsyncIterator[None]:
    """Count the caller of a blocking query as connected during the block. With ``service``, it waits for that cached leaf."""
    given = call.options.flags.get(REPORTER, "")
    reporter = given if ANNOUNCED.fullmatch(given) and not service else ""  # a reader of the cache is no agent
    holder, reporter = await _client(node, call, reporter) if call.options.index else ("", "")
    if not holder:
        yield
        return
    if service:
        check_service_name(service)  # a name that is not valid UTF-8 can be neither sent nor stored
        reporter = reader_of(service)
    contacts = node.receipts.presence
    contacts.begin(holder, reporter)
    try:
        yield
    finally:
        contacts.end(holder, reporter)


def is_unrecognized(node: NodeView, call: Call) -> bool:
    """Return whether an agent has sent an invalid token with its query, so that it does not count as connected.

    The roots need no token, and an agent measures the life of its token by its own clock. So it would look away until its next
    login, for up to half an hour after a wrong clock of the servers or a pause of its machine.
    """
    token, reporter = call.options.token, call.options.flags.get(REPORTER, "")
    return bool(token and ANNOUNCED.fullmatch(reporter)) and node.gate.is_valid(token) is False


def asking_for_report(roots: Reply) -> Reply:
    """Return roots after which an agent, also one of 0.5.0, reports again. The refusal of that report makes it log in.

    They have no digest, because each sign of life in the next query would repeat the request.
    """
    if HEADER not in roots.headers:
        return roots
    headers = {name: value for name, value in roots.headers.items() if name != DIGEST}
    return replace(roots, headers=headers | {HEADER: "invalid-token"}, is_shared=False)


async def _client(node: NodeView, call: Call, reporter: str) -> tuple[str, str]:
    """Return holder and reporter of a contact. The holder is empty for a caller that can be none."""
    if call.options.token and node.gate.is_valid(call.options.token) is False:
        await refresh(node, call.options)  # this server may lack the latest login, and the query may last half an hour
    if node.gate.is_valid(call.options.token) is False and not node.gate.allows(call.caller(node), SERVICE_WRITE):
        if reporter not in node.receipts.agents:
            return "", ""
        reporter = WITHOUT_TOKEN + reporter
    try:
        return call.holder(node), reporter
    except InvalidQuery:  # a read of the roots has always ignored this parameter
        return "", ""
