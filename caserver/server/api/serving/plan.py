"""Finds the route of a request, and checks everything that depends only on its head and on the settings.

Step 1 of a leaf: receive the request.
"""

from __future__ import annotations

from msgspec import Struct

from caserver.common.text.fields import Secret
from caserver.errors import CaserverError
from caserver.server.acl.permissions import Caller
from caserver.server.api.call import Call, NodeView, Reply
from caserver.server.api.http.front import Connection
from caserver.server.api.http.incoming import Request
from caserver.server.api.http.origin import Hosts, Restrictions, refuse_exposed
from caserver.server.api.options import Options, parse
from caserver.server.api.route import Route
from caserver.server.api.serving.responses import Kind, error_reply, method_reply
from caserver.server.api.serving.routing import find

_OTHER = "other"  # label of every path and method that is not in the table
_NO_OPTIONS = Options()
_KINDS = {False: Kind.PUBLIC, True: Kind.SECRET}  # by ``Route.protected``


class Plan(Struct, frozen=True):
    """The route and options of a request, or its refusal."""

    path: str = _OTHER  # for metrics and logs
    method: str = _OTHER
    kind: Kind = Kind.UNROUTED
    route: Route | None = None
    options: Options = _NO_OPTIONS
    tail: str = ""
    refusal: Reply | None = None

    @classmethod
    def of(cls, route: Route, options: Options = _NO_OPTIONS, tail: str = "", refusal: Reply | None = None) -> Plan:
        """Return the plan of a request that has a route."""
        return cls(route.path, route.method, _KINDS[route.protected], route, options, tail, refusal)

    def call(self, connection: Connection) -> Call:
        """Return the request as its handler sees it, without a body."""
        send_sign = connection.send_sign if "longest" in self.options.flags and connection.takes_signs else None
        return Call(self.options, connection.remote, b"", self.tail, connection.on_block, send_sign)


def plan_of(
    node: NodeView,
    connection: Connection,
    request: Request,
    token: Secret | None,
    hosts: Hosts,
    restrictions: Restrictions,
) -> Plan:
    """Return the route of a request, or its refusal."""
    found = find(request)
    if isinstance(found, Reply):
        return Plan(refusal=found)
    endpoint, tail = found
    method = request.method
    route = endpoint.methods.get(method)
    try:
        restricted = restrictions.of_path(endpoint.path + tail)
        if restricted is None and route is not None:
            restricted = restrictions.of_write(method, connection.address)
        if restricted is not None:
            caller, operation = Caller(token, f"{node.node_name} {connection.remote}"), f"{method} {endpoint.path}"
            reason = restricted.reason(node.node_name)
            node.gate.record(caller, operation=operation, needs=restricted.setting, reason=reason)
            raise restricted.error(node.node_name)
        if route is None:
            return Plan(endpoint.path, kind=Kind.PUBLIC, refusal=method_reply(method, endpoint.allow))
        hosts.check(method, request.headers)
        if route.protected and connection.entrance.exposed and not connection.is_loopback:
            raise refuse_exposed(route.path)
        options = parse(request.query, request.headers, token, reading=route.method == "GET")
    except CaserverError as exc:
        refusal = error_reply(exc)
        return (
            Plan(endpoint.path, kind=Kind.PUBLIC, refusal=refusal) if route is None else Plan.of(route, refusal=refusal)
        )
    return Plan.of(route, options, tail)
