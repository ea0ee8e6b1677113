"""``/v1/operator/upgrade``: the releases of the servers, the cluster level, and the end of an upgrade."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from caserver.common.note_codes import NoteCode
from caserver.common.notes import NO_NOTE, Note
from caserver.server.api.call import Call, NodeView, Reply, json_reply
from caserver.server.api.documents.ca import Coded, Count, Document, code_of
from caserver.server.api.freshness import fresh_state, reached
from caserver.server.operations.cluster import FinishUpgrade
from caserver.server.replication.levels import highest_level, running_releases, steps_to


class ServerRelease(Document, frozen=True):
    """Release of one server."""

    name: str
    release: Annotated[str, Meta(description="Empty while the server is not connected.")]
    max_level: Annotated[int, Meta(description="Highest level that it knows; 0 while it is not connected.")]
    problem: Annotated[str, Meta(description="Why it cannot work with the server that answers.")]


class UpgradeStatus(Document, frozen=True):
    """Cluster level and releases."""

    level: Count
    max_level: Annotated[int, Meta(description="Highest level that any server knows.")]
    hint: Annotated[str, Meta(description="Remaining steps of an upgrade; empty if there are none.")]
    servers: tuple[ServerRelease, ...]
    hint_code: Coded | None


async def get_upgrade(node: NodeView, call: Call) -> Reply:
    """Return the release of each server, and the cluster level, which is the version of the stored data."""
    call.check_datacenter(node)
    state = await fresh_state(node, call)
    return json_reply(node, call, status_of(node, state.level))


async def finish_upgrade(node: NodeView, call: Call) -> Reply:
    """Finish an upgrade by raising the cluster level. After that, no server can run the previous release.

    The answer is 409 while a server is absent or not upgraded.
    """
    call.check_datacenter(node)
    answer = await node.leader.execute(call.caller(node), FinishUpgrade())
    await reached(node, answer.index)
    return json_reply(node, call, status_of(node, answer.level))


def status_of(node: NodeView, level: int) -> UpgradeStatus:
    """Use the links of this server: a leader of an older release cannot report levels."""
    leadership = node.log.leadership
    goal = highest_level(leadership)
    servers = (
        ServerRelease(name, each.version, each.level, each.conflict) if each else ServerRelease(name, "", 0, "")
        for name, each in running_releases(leadership).items()
        if name in leadership.servers
    )
    hint = NO_NOTE
    if goal > level:
        hint = Note(
            NoteCode.FINISH_UPGRADE,
            f"the upgrade to level {goal} is not finished",
            level=goal,
        ).with_remedy(steps_to(leadership, goal))
    return UpgradeStatus(level, goal, hint, tuple(servers), code_of(hint))
