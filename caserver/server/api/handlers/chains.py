"""``/v1/connect/ca/chains``: the check of the chains for ``status`` and ``doctor``, which then need no certificate library."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated

from msgspec import Meta, json

from caserver.common.environment import epoch_seconds
from caserver.health.chains import with_code
from caserver.pki.diagnosis import TrustBundle, check_bundle
from caserver.server.api.call import Call, NodeView, Reply, json_reply
from caserver.server.api.documents.ca import Document, Roots, instant
from caserver.server.api.freshness import fresh_state
from caserver.server.api.handlers.connect_ca import check_ca


class ChainCheck(Document, frozen=True):
    """Whether services accept new leaves."""

    result: Annotated[str, Meta(description="A fact, or the problem.")]
    remedy: Annotated[str, Meta(description="Empty if nothing is wrong.")]
    fails_at: Annotated[datetime | None, Meta(description="When the problem makes handshakes fail; it may be past.")]
    is_warning: Annotated[bool, Meta(description="Whether the problem concerns only some programs.")]
    code: Annotated[str, Meta(description="The code of the finding; empty if nothing is wrong.")]


async def get_chains(node: NodeView, call: Call) -> Reply:
    """Check that services accept new leaves, whichever root of the trust bundle they know."""
    check_ca(node, call)
    await fresh_state(node, call)
    served = json.decode(json.encode(Roots.of(node.log.state)), type=TrustBundle)  # as clients get it
    found = with_code(check_bundle(served, instant(epoch_seconds(node.clock))))
    return json_reply(node, call, ChainCheck(found.result, found.remedy, found.fails_at, found.is_warning, found.code))
