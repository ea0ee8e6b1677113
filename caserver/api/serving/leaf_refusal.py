"""Refuses new leaves during an overload.

Step 1 of a leaf: receive the request.

A refusal must cost little, otherwise refusals alone could fill the server. So it comes first, and within a second it is
repeated for requests that differ only in the service, without parsing them.
"""

from __future__ import annotations

import re
from functools import partial

from msgspec.structs import replace

from caserver.acl.permissions import Caller
from caserver.api.call import NodeView
from caserver.api.http.front import Connection
from caserver.api.http.incoming import Request
from caserver.api.options import token_of
from caserver.api.serving.plan import Plan
from caserver.api.serving.responses import error_reply
from caserver.api.serving.routing import EXACT, SUBTREES, Endpoint
from caserver.node.overload import overloaded

_LEAF = next(each for each in SUBTREES if each.path == "/v1/agent/connect/ca/leaf/")
_SIGN = EXACT["/v1/connect/ca/sign"]
_REPLY = error_reply(overloaded())
_GET_LEAF = re.compile(rb"GET /v1/agent/connect/ca/leaf/([\w.-]+)( HTTP/1\.1\r\n.+)", re.DOTALL)


def refused_leaf(node: NodeView, connection: Connection, request: Request) -> Plan | None:
    """Return the refusal of a request for a new leaf, or None if there is no overload or the request wants something else.

    The refusal may be repeated for requests that differ only in the service.
    """
    if not node.overload.lasts:
        return None
    path, _, query = request.target.partition("?")
    endpoint = _endpoint(node, request.method, path)
    if endpoint is None:
        return None
    caller = node.overload.name_of(Caller(token_of(query, request.headers), f"{node.node_name} {connection.remote}"))
    if node.overload.admits(caller):
        return None
    refusal = replace(_REPLY, is_current=partial(node.overload.refuses, caller))
    plan = Plan(endpoint, endpoint.methods[request.method], refusal=refusal)
    if request.plan is None:  # otherwise it is shared with equal requests
        _, request.raw = without_service(request.raw)
        request.plan = plan
    return plan


def _endpoint(node: NodeView, method: str, path: str) -> Endpoint | None:
    """Return the endpoint if the answer needs a new leaf."""
    if method == "GET" and path.startswith(_LEAF.path) and "%" not in path:
        return None if path[len(_LEAF.path) :] in node.leaf_cache else _LEAF
    return _SIGN if method == "PUT" and path == _SIGN.path else None


def without_service(data: bytes) -> tuple[str, bytes]:
    """Split a request for a leaf into the service and everything after it; both are empty for another request."""
    found = _GET_LEAF.fullmatch(data)
    return ("", b"") if found is None else (found[1].decode(), found[2])
