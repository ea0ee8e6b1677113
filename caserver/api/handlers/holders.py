"""``/v1/connect/ca/holders``: what the holders have in effect, on any day.

Any server answers from its own state, and from the receipts and reports of all servers that answer it.
"""

from __future__ import annotations

from math import ceil
from typing import Annotated

from msgspec import Meta

from caserver.api.call import Call, NodeView, Reply, json_reply
from caserver.api.documents.ca import Count, Document
from caserver.api.documents.holders import Confirmed, DueSeconds, Moving, Straggler, Unable, Written
from caserver.api.freshness import fresh_state
from caserver.api.handlers.ca_status import Doubt
from caserver.api.handlers.connect_ca import check_ca
from caserver.node.survey import survey
from caserver.state.reasons import FAILURES

NAMED = 100  # holders in an answer


class Holders(Document, frozen=True):
    """The holders, by whether they have the active root and a leaf under it in effect, and no withdrawn root."""

    confirmed: Confirmed
    written: Written
    unable: Unable
    holders_behind: Count
    moving: Moving
    failing: Annotated[Count, Meta(description="Holders that report a failure, whether they are behind or not.")]
    holders: Annotated[tuple[Straggler, ...], Meta(description=f"The first {NAMED} that are behind or fail.")]
    unknown: Doubt
    reissue_seconds: Annotated[int, Meta(description="Until all running holders have asked for new leaves.")]
    due_seconds: DueSeconds


async def get_holders(node: NodeView, call: Call) -> Reply:
    """Return how many holders have confirmed the present roots, and those that have not, each with the reason."""
    check_ca(node, call)
    state = await fresh_state(node, call)
    found = await survey(node.receipts, state, node.clock)
    evidence, timing = found.evidence, found.timing
    document = Holders(
        confirmed=evidence.confirmed,
        written=evidence.written,
        unable=evidence.unable,
        holders_behind=len(evidence.behind),
        moving=evidence.moving,
        failing=sum(each.reason in FAILURES for each in evidence.findings),
        holders=tuple(map(Straggler.of, evidence.findings[:NAMED])),
        unknown=found.census.doubt(),
        reissue_seconds=ceil(max(0.0, timing.window - timing.waited)) if evidence.moving else 0,
        due_seconds=evidence.due_seconds(timing.now),
    )
    return json_reply(node, call, document)
