"""Answers the requests of all connections of a server.

Step 1 of a leaf: receive the request.

There are two ways to an answer. A refusal, or a read that need not wait for anything, is answered at once. Every other
request gets a task that runs its handler. An unexpected exception of a handler is caught here and nowhere else.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from http import HTTPStatus

import structlog
from msgspec.structs import replace

from caserver.common.net.slow_readers import SlowReaders
from caserver.common.text.fields import Secret
from caserver.errors import CaserverError, Unavailable
from caserver.server.acl.permissions import MANAGEMENT, Caller, Resource
from caserver.server.api import status
from caserver.server.api.call import Call, NodeView, Reply
from caserver.server.api.freshness import metadata
from caserver.server.api.http.front import Connection, Steps
from caserver.server.api.http.incoming import Request
from caserver.server.api.http.origin import Hosts, Restrictions
from caserver.server.api.http.pace import Pace
from caserver.server.api.options import token_of
from caserver.server.api.route import BODY_MAX, Admission, Route
from caserver.server.api.serving.leaf_refusal import refused_leaf
from caserver.server.api.serving.plan import Plan, plan_of
from caserver.server.api.serving.responses import Encoded, Encoder, error_reply

_NO_PLAN = Plan()
# A server whose release the others refuse has an outdated state. It only helps to find that fault.
_SERVED_WHILE_EXCLUDED = (
    *("/ui", "/openapi.json", "/v1/status/", "/v1/operator/"),
    *("/v1/agent/self", "/v1/agent/members", "/v1/agent/metrics", "/v1/agent/reload"),
)
_log = structlog.get_logger("caserver.api")


class Responder:
    """Answers requests; ``begin`` is called for each one."""

    def __init__(self, node: NodeView, *, hosts: Hosts, restrictions: Restrictions, rate: float) -> None:
        """``rate`` is the maximum of unauthenticated requests per second while ACLs are on; 0 means none."""
        self._node = node
        self._hosts, self._restrictions = hosts, restrictions
        self._pace = Pace(node.clock, rate=rate)
        self._encoder = Encoder(node.clock, restrictions)
        self._authenticated, self._management = SlowReaders(), SlowReaders()
        self._writes: set[asyncio.Task[None]] = set()  # that outlive their clients
        self._running = 0  # requests without an answer yet
        self._closing: asyncio.Event | None = None  # set when no request runs any more
        self._is_uploading = False

    def renew(self, *, hosts: Hosts, restrictions: Restrictions, rate: float) -> None:
        """Apply changed settings."""
        self._hosts, self._restrictions = hosts, restrictions
        self._encoder = Encoder(self._node.clock, restrictions)
        self._pace.renew(rate)

    async def close(self, grace: float) -> None:
        """Cancel blocking queries, and give other requests ``grace`` seconds to end."""
        self._closing = asyncio.Event()
        self._node.blocked.cancel()
        self._pace.close()
        if self._running:
            with suppress(TimeoutError):
                async with asyncio.timeout(grace):
                    await self._closing.wait()

    def begin(self, connection: Connection, request: Request) -> Steps:
        """Answer a request at once if it need not wait for anything, otherwise in a task."""
        node, token = self._node, token_of(request.query, request.headers)
        valid_token = node.gate.is_valid(token)
        connection.entrance.listening.request_began(connection, valid_token=valid_token)
        self._running += 1
        plan = refused_leaf(node, connection, request, token) if node.overload.lasts else None
        if plan is None and valid_token is False and not self._pace.starts_now():
            self._start(connection, request, None)
            return
        yield
        try:
            plan = plan or self._plan(connection, request, token)
            yield
            reply = plan.refusal or self._ready(connection, plan)
        except Exception:  # noqa: BLE001 see ``_handle``
            plan = plan or _NO_PLAN
            reply = _bug(request, plan)
        if reply is None:
            self._start(connection, request, plan)
            return
        yield
        is_last = self._end(connection, request, reply)
        yield
        data = self._encode(request, plan, reply, is_last=is_last)
        yield
        self._send(connection, plan, reply, data, is_last=is_last)

    def _plan(self, connection: Connection, request: Request, token: Secret | None) -> Plan:
        plan = plan_of(self._node, connection, request, token, self._hosts, self._restrictions)
        excluded = self._node.log.leadership.excluded
        if excluded and plan.refusal is None and not plan.path.startswith(_SERVED_WHILE_EXCLUDED):
            return replace(plan, refusal=self._failed(Unavailable(excluded), plan.route))
        if self._closing is not None:  # nothing waits for a change any more
            return replace(plan, options=replace(plan.options, index=0))
        return plan

    def _ready(self, connection: Connection, plan: Plan) -> Reply | None:
        """Return the reply to a read that need not wait. Its handler takes over otherwise, and to report an error."""
        if plan.route is None or plan.route.ready is None:
            return None
        try:
            return plan.route.ready(self._node, plan.call(connection))
        except CaserverError:
            return None

    # -- requests with a task

    def _start(self, connection: Connection, request: Request, plan: Plan | None) -> None:
        connection.task = asyncio.get_running_loop().create_task(self._handle(connection, request, plan))

    async def _handle(self, connection: Connection, request: Request, plan: Plan | None) -> None:
        """Run the handler of a request and answer. Without a plan, it first waits for its turn among unauthenticated ones."""
        try:
            reply = None
            if plan is None:
                await self._pace.turn(connection.owner)
                plan = self._plan(connection, request, token_of(request.query, request.headers))
                reply = plan.refusal or self._ready(connection, plan)
            reply = reply or await self._run(connection, plan)
        except asyncio.CancelledError:  # the client is gone, or the server closes
            self._count_end()
            connection.hang_up()
            raise
        except Exception:  # noqa: BLE001 an unexpected exception becomes a bare 500 and a traceback in the log
            plan = plan or _NO_PLAN
            reply = _bug(request, plan)
        self._answer(connection, request, plan, reply)

    async def _run(self, connection: Connection, plan: Plan) -> Reply:
        node, route, call = self._node, plan.route, plan.call(connection)
        if route is None:
            raise RuntimeError("a request without a route was not refused")
        try:
            await _admit(node, call, route)
            if route.method == "GET":
                reply = await route.handler(node, call)
                # The token may have been deleted while the handler waited, and this server has learnt of it since.
                await _admit(node, call, route)
                return reply
            if route.admission is not None:
                return await self._run_upload(connection, route, call, route.admission)
            # Everybody may use a route without a permission, so a large body needs a token there.
            is_open = route.permission is None and node.gate.is_valid(call.options.token) is False
            body = await connection.read_body(min(route.body_max, BODY_MAX) if is_open else route.body_max)
            self._outlive(connection)
            return await route.handler(node, replace(call, body=body, has_client=connection.has_client))
        except CaserverError as exc:
            return self._failed(exc, route)

    def _failed(self, error: CaserverError, route: Route | None) -> Reply:
        has_metadata = route is not None and route.metadata
        return error_reply(error, metadata(self._node, 1, stale=False) if has_metadata else {})

    async def _run_upload(self, connection: Connection, route: Route, call: Call, admission: Admission) -> Reply:
        """Run a route with a large body, only one at a time to limit memory."""
        await admission(self._node, call)
        if self._is_uploading:
            raise Unavailable("this server is receiving another file; try again when that upload has ended")
        self._is_uploading = True
        try:
            body = await connection.read_body(route.body_max)
            self._outlive(connection)
            return await route.handler(self._node, replace(call, body=body))
        finally:
            self._is_uploading = False

    def _outlive(self, connection: Connection) -> None:
        """Let the current task go on if the client disconnects, because it changes something."""
        task, connection.task = connection.task, None
        if task is not None:
            self._writes.add(task)
            task.add_done_callback(self._writes.discard)

    # -- answers

    def _answer(self, connection: Connection, request: Request, plan: Plan, reply: Reply) -> None:
        is_last = self._end(connection, request, reply)
        if connection.request is request:  # otherwise the client of a write is gone
            self._send(connection, plan, reply, self._encode(request, plan, reply, is_last=is_last), is_last=is_last)

    def _end(self, connection: Connection, request: Request, reply: Reply) -> bool:
        """Note that a request has its reply; return whether the connection ends after it."""
        self._count_end()
        if reply.on_end is not None:
            reply.on_end(connection.request is request and not connection.has_eof)
        return not connection.skip_body() or self._closing is not None

    def _count_end(self) -> None:
        self._running -= 1
        if self._closing is not None and not self._running:
            self._closing.set()

    def _encode(self, request: Request, plan: Plan, reply: Reply, *, is_last: bool) -> Encoded:
        """Count the answer and return its bytes."""
        self._node.requests[plan.path, plan.method, reply.status] += 1
        return self._encoder.encode(request, reply, plan.kind, is_last=is_last)

    def _send(self, connection: Connection, plan: Plan, reply: Reply, data: Encoded, *, is_last: bool) -> None:
        """Send an answer. A long one competes for memory only with those of the same kind of caller."""
        if isinstance(data, bytes):
            connection.answer(data, is_last=is_last)
            return
        readers, owner = connection.front.unauthenticated, connection.owner
        if self._node.gate.is_valid(plan.options.token):
            readers, (owner, _) = self._authenticated, self._node.gate.names(Caller(plan.options.token))
        if plan.route is not None and plan.route.permission == MANAGEMENT and reply.status == HTTPStatus.OK:
            readers = self._management
        connection.answer_in_slices(*data, readers, owner, is_last=is_last)


def _bug(request: Request, plan: Plan) -> Reply:
    """Log the exception that is being handled, and return the reply."""
    _log.exception("request_failed", method=request.method, path=plan.path)
    return error_reply(CaserverError(status.INTERNAL_ERROR))


async def _admit(node: NodeView, call: Call, route: Route) -> None:
    """Raise PermissionDenied unless the caller may use the route; runs before the body is read.

    Where a body names a service, a permission for any service is enough here; the leader checks the named one. Handlers
    check filtered answers and leaves themselves, because they know the names.
    """
    needed, reading = route.permission, route.method == "GET"
    if needed is None or route.filtered or (reading and needed.resource is Resource.SERVICE):
        return
    caller = call.caller(node)
    if needed.resource is Resource.AGENT:
        needed = needed.of(node.node_name)
    elif not reading and not node.gate.would_refuse(caller, needed):
        return  # also without a leader: the write waits for one
    await node.gate.require(caller, needed, operation=f"{route.method} {route.path}")
