"""Handlers for members, catalog nodes and node checks.

Consul's clients call them when they start. Only the servers of this cluster are listed; like Consul, an answer leaves out
the servers that the caller may not read.
"""

from __future__ import annotations

from caserver.errors import InvalidQuery, InvalidRequest
from caserver.server.acl.permissions import NODE_READ
from caserver.server.api.call import Call, NodeView, Reply, json_reply
from caserver.server.api.documents.servers import Check, Member, Node, Server
from caserver.server.api.freshness import block, fresh_state, metadata
from caserver.server.replication.levels import running_releases


async def get_members(node: NodeView, call: Call) -> Reply:
    """List the servers, and say which of them this server can reach."""
    wan = call.options.flags.get("wan", "") != ""
    found = await _readable(node, call)
    releases, level = running_releases(node.log.leadership), node.log.state.level
    members = [Member.of(each, node.cluster, wan=wan).running(releases.get(each.name), level) for each in found]
    return json_reply(node, call, members)


async def get_nodes(node: NodeView, call: Call) -> Reply:
    """List the servers in the format of Consul's catalog.

    A blocking query waits until a server is added or removed.
    """
    call.check_datacenter(node)
    _refuse_filter(call)
    found, index, headers = await _watched(node, call)
    key, _, value = call.options.flags.get("node-meta", "").partition(":")
    nodes = [Node.of(each, node.cluster, index=index) for each in found]
    return json_reply(node, call, [each for each in nodes if not key or each.meta.get(key) == value], headers)


async def get_checks(node: NodeView, call: Call) -> Reply:
    """Return the health of one server in the format of Consul's health checks.

    The list is empty for an unknown server. A blocking query waits as for the catalog.
    """
    call.check_namespace()
    call.check_datacenter(node)
    _refuse_filter(call)
    if not call.tail:
        raise InvalidRequest("Missing node name")
    found, index, headers = await _watched(node, call)
    checks = [Check.of(each, index=index) for each in found if each.name.lower() == call.tail.lower()]
    return json_reply(node, call, checks, headers)


def _refuse_filter(call: Call) -> None:
    if call.options.flags.get("filter"):
        raise InvalidQuery(
            "Failed to create boolean expression evaluator: filters are not supported here; leave it out"
        )


async def _readable(node: NodeView, call: Call) -> list[Server]:
    """Return the servers that the caller may read, by name."""
    names = node.log.leadership.servers
    covered = await node.gate.covered(
        call.caller(node), [NODE_READ.of(name) for name in names], operation="reading of the servers"
    )
    linked = node.log.leadership.peers
    return [
        Server(name, connected=name == node.node_name or linked.get(name, False))
        for name, may_read in zip(names, covered, strict=True)
        if may_read
    ]


async def _watched(node: NodeView, call: Call) -> tuple[list[Server], int, dict[str, str]]:
    """Return the servers, their index and the X-Consul headers, after the wait of a blocking query."""
    await _readable(node, call)  # refuses an invalid token before the wait
    await fresh_state(node, call)  # like every read: needs a leader, unless it may be stale
    await block(node, call, node.servers_index)
    found = await _readable(node, call)
    index = node.servers_index(node.log.state, node.log.leadership)
    return found, index, metadata(node, index, stale=call.options.stale)
