"""Lets a blocking query show that its holder is connected."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from caserver.errors import InvalidQuery
from caserver.pki.effect_report import ANNOUNCED, REPORTER
from caserver.server.acl.permissions import SERVICE_WRITE
from caserver.server.api.call import Call, NodeView


@contextmanager
def attending(node: NodeView, call: Call) -> Iterator[None]:
    """Count the caller of a blocking query as connected during the block."""
    if not (holder := _holder(node, call) if call.options.index else ""):
        yield
        return
    given = call.options.flags.get(REPORTER, "")
    reporter = given if ANNOUNCED.fullmatch(given) else ""
    contacts = node.receipts.presence
    contacts.begin(holder, reporter)
    try:
        yield
    finally:
        contacts.end(holder, reporter)


def _holder(node: NodeView, call: Call) -> str:
    """Return nothing for a caller that can be no holder. Everybody may read the roots, and must not fill the table."""
    if node.gate.is_valid(call.options.token) is False and not node.gate.allows(call.caller(node), SERVICE_WRITE):
        return ""
    try:
        return call.holder(node)
    except InvalidQuery:  # a read of the roots has always ignored this parameter
        return ""
