"""Finds the route of a request, and checks everything that depends only on its head and on the settings.

Step 1 of a leaf: receive the request.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec import Struct

from caserver.api.call import Call, Reply
from caserver.api.http.front import Connection
from caserver.api.http.incoming import Request
from caserver.api.http.origin import Hosts, Restrictions, refuse_exposed
from caserver.api.options import Options, parse
from caserver.api.route import Route
from caserver.api.serving.responses import error_reply, method_reply
from caserver.api.serving.routing import Endpoint, find
from caserver.errors import CaserverError
from caserver.state.acl import ACLState

_OTHER = "other"  # label of every path and method that is not in the table
_NO_OPTIONS = Options()


class Repeat(Struct, frozen=True):
    """An answer for equal requests in the same second."""

    data: bytes
    until: float  # monotonic; end of the second
    client: str
    acl: ACLState
    valid_token: bool | None
    is_current: Callable[[], bool]
    status: int


class Plan(Struct):
    """The route and options of a request, or its refusal. Requests with equal heads share it."""

    endpoint: Endpoint | None = None
    route: Route | None = None
    options: Options = _NO_OPTIONS
    tail: str = ""
    refusal: Reply | None = None
    repeat: Repeat | None = None

    @property
    def path(self) -> str:
        """Path for metrics and logs."""
        return _OTHER if self.endpoint is None else self.endpoint.path

    @property
    def method(self) -> str:
        """Method for metrics."""
        return _OTHER if self.route is None else self.route.method

    def call(self, connection: Connection) -> Call:
        """Return the request as its handler sees it, without a body."""
        return Call(self.options, connection.remote, tail=self.tail, on_block=connection.on_block)


def plan_of(connection: Connection, request: Request, hosts: Hosts, restrictions: Restrictions) -> Plan:
    """Return the route of a request, or its refusal."""
    found = find(request)
    if isinstance(found, Reply):
        return Plan(refusal=found)
    endpoint, tail = found
    method = request.method
    route = endpoint.methods.get(method)
    try:
        restrictions.check_path(endpoint.path + tail)
        if route is None:
            return Plan(endpoint, refusal=method_reply(method, endpoint.allow))
        restrictions.check_write(method, connection.address)
        hosts.check(method, request.headers)
        if route.protected and connection.entrance.exposed and not connection.is_loopback:
            raise refuse_exposed(route.path)
        options = parse(request.target.partition("?")[2], request.headers, reading=route.method == "GET")
    except CaserverError as exc:
        return Plan(endpoint, route, refusal=error_reply(exc))
    return Plan(endpoint, route, options, tail)
