"""Refuses new leaves during an overload.

Step 1 of a leaf: receive the request.

A refusal must cost little, otherwise refusals alone could fill the server. So it comes first.
"""

from __future__ import annotations

from msgspec.structs import replace

from caserver.acl.permissions import Caller
from caserver.api.call import NodeView
from caserver.api.http.front import Connection
from caserver.api.http.incoming import Request
from caserver.api.serving.plan import Plan
from caserver.api.serving.responses import error_reply
from caserver.api.serving.routing import EXACT, SUBTREES
from caserver.node.overload import overloaded
from caserver.text.fields import Secret

_REPLY = replace(error_reply(overloaded()), is_shared=True)
_LEAF = Plan.of(SUBTREES["/v1/agent/connect/ca/leaf/"].methods["GET"], refusal=_REPLY)
_SIGN = Plan.of(EXACT["/v1/connect/ca/sign"].methods["PUT"], refusal=_REPLY)


def refused_leaf(node: NodeView, connection: Connection, request: Request, token: Secret | None) -> Plan | None:
    """Return the refusal of a request during an overload; None if it needs no new leaf, or may have one."""
    method, path = request.method, request.path
    if method == _SIGN.method and path == _SIGN.path:
        refusal = _SIGN
    elif method == _LEAF.method and path.startswith(_LEAF.path) and "%" not in path:
        refusal = _LEAF
        if path[len(_LEAF.path) :] in node.leaf_cache:
            return None
    else:
        return None
    caller = node.overload.name_of(Caller(token, f"{node.node_name} {connection.remote}"))
    return None if node.overload.admits(caller) else refusal
