"""Handler for the times of the latest edits, which ``caserver review -since`` reads."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated

from msgspec import Meta

from caserver.server.api.call import Call, NodeView, Reply, json_reply
from caserver.server.api.documents.ca import Document, instant
from caserver.server.api.freshness import fresh_state


class LatestEdits(Document, frozen=True):
    """When the objects that give access were last created, changed or deleted."""

    complete_after: Annotated[
        datetime | None, Meta(description="Earlier edits may be missing; null below cluster level 4.")
    ]
    edits: Annotated[dict[str, datetime], Meta(description="By KIND/ID, such as token/ACCESSOR or grant/SERVICE.")]


async def get_edits(node: NodeView, call: Call) -> Reply:
    """Return when each token, policy, host, partner, root and setting was last changed.

    The answer also covers logins, grants and denials.
    """
    call.check_datacenter(node)
    if not (edits := (await fresh_state(node, call)).edits):
        return json_reply(node, call, LatestEdits(None, {}))
    latest = {name: instant(at) for name, at in sorted(edits.latest.items())}
    return json_reply(node, call, LatestEdits(instant(edits.complete_after), latest))
