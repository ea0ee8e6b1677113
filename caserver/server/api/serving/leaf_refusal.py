"""Refuses new leaves during an overload.

Step 1 of a leaf: receive the request.

A refusal must cost little, otherwise refusals alone could fill the server. So it comes first.
"""

from __future__ import annotations

from functools import cache

from msgspec.structs import replace

from caserver.common.text.fields import Secret
from caserver.server.acl.permissions import Caller
from caserver.server.api.call import NodeView, Reply
from caserver.server.api.http.front import Connection
from caserver.server.api.http.incoming import Request
from caserver.server.api.serving.plan import Plan
from caserver.server.api.serving.responses import error_reply
from caserver.server.api.serving.routing import EXACT, SUBTREES
from caserver.server.node.overload import overloaded

_LEAF = SUBTREES["/v1/agent/connect/ca/leaf/"].methods["GET"]
_SIGN = EXACT["/v1/connect/ca/sign"].methods["PUT"]


def refused_leaf(node: NodeView, connection: Connection, request: Request, token: Secret | None) -> Plan | None:
    """Return the refusal of a request during an overload; None if it needs no new leaf, or may have one."""
    method, path = request.method, request.path
    if method == _SIGN.method and path == _SIGN.path:
        route = _SIGN
    elif method == _LEAF.method and path.startswith(_LEAF.path) and "%" not in path:
        route = _LEAF
        if path[len(_LEAF.path) :] in node.leaf_cache:
            return None
    else:
        return None
    caller = node.overload.name_of(Caller(token, f"{node.node_name} {connection.remote}"))
    return None if node.overload.admits(caller) else Plan.of(route, refusal=_reply(node.overload.retry_after(caller)))


@cache
def _reply(retry_after: int) -> Reply:
    return replace(error_reply(overloaded(retry_after)), is_shared=True)
