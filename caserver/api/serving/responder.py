"""Answers the requests of all connections of a server.

Step 1 of a leaf: receive the request.

A read that need not wait for anything, such as the roots or a cached leaf, is answered at once. The answer to an equal read
is sent again in the same second, if nothing has changed on which it depends. On a follower, reads wait together until the
leader has confirmed that the state is fresh. All other requests get a task. Unexpected exceptions are caught here and
nowhere else.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Sequence
from contextlib import suppress
from email.utils import format_datetime
from http import HTTPStatus
from typing import NamedTuple

import structlog
from msgspec.structs import replace

from caserver.acl.permissions import Resource
from caserver.api import status
from caserver.api.call import Call, NodeView, Reply
from caserver.api.freshness import block, confirm, is_fresh, metadata, refresh, with_servers
from caserver.api.http.front import Connection
from caserver.api.http.incoming import Request
from caserver.api.http.origin import Hosts, Restrictions
from caserver.api.http.pace import Pace
from caserver.api.options import token_of
from caserver.api.route import Admission, Route
from caserver.api.serving.leaf_refusal import refused_leaf, without_service
from caserver.api.serving.plan import Plan, Repeat, plan_of
from caserver.api.serving.responses import encode, error_reply, text_reply
from caserver.environment import within
from caserver.errors import CaserverError, Unavailable
from caserver.net.open_connections import client_address
from caserver.state.acl import ACLState

PIECE_DEADLINE = 120.0  # seconds for a client to read one piece of a long answer
_NO_PLAN = Plan()
# A server whose release the others refuse has an outdated state. It only helps to find that fault.
_SERVED_WHILE_EXCLUDED = (
    *("/ui", "/openapi.json", "/v1/status/", "/v1/operator/"),
    *("/v1/agent/self", "/v1/agent/members", "/v1/agent/metrics", "/v1/agent/reload"),
)
_log = structlog.get_logger("caserver.api")


class _Read(NamedTuple):
    """A read that can be answered at once, or after the leader has confirmed the state."""

    connection: Connection
    request: Request
    plan: Plan
    acl: ACLState  # by which the token was checked
    valid_token: bool | None


class Responder:
    """Answers requests; ``begin`` is called for each one."""

    def __init__(self, node: NodeView, *, hosts: Hosts, restrictions: Restrictions, rate: float) -> None:
        """``rate`` is the maximum of unauthenticated requests per second while ACLs are on; 0 means none."""
        self._node = node
        self._hosts, self._restrictions = hosts, restrictions
        self._pace = Pace(node.clock, rate=rate)
        self._unconfirmed: list[_Read] = []
        self._confirming: asyncio.Task[None] | None = None
        self._writes: set[asyncio.Task[None]] = set()  # that outlive their clients
        self._running = 0  # requests without an answer yet
        self._closing: asyncio.Event | None = None  # set when no request runs any more
        self._is_uploading = False
        self._date = ""  # value of the Date header
        self._second_ends = 0.0  # monotonic; then the date changes

    def renew(self, *, hosts: Hosts, restrictions: Restrictions, rate: float) -> None:
        """Apply changed settings."""
        self._hosts, self._restrictions = hosts, restrictions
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
        if self._confirming is not None:
            self._confirming.cancel()

    def begin(self, connection: Connection, request: Request) -> None:
        """Answer a request at once if it need not wait for anything, otherwise in a task."""
        if isinstance(request.plan, Plan) and self._repeat(connection, request.plan):
            return
        node, acl = self._node, self._node.log.state.acl
        valid_token = self._has_valid_token(request)
        connection.entrance.listening.request_began(connection, valid_token=valid_token)
        self._running += 1
        refused = refused_leaf(node, connection, request)
        if refused is None and valid_token is False and not self._pace.starts_now():
            self._start(connection, request, wait=True)
            return
        try:
            plan = refused or self._plan(connection, request)
        except Exception:  # noqa: BLE001 see ``_handle``
            self._answer(connection, request, _NO_PLAN, _bug(request, _NO_PLAN))
            return
        route, read = plan.route, _Read(connection, request, plan, acl, valid_token)
        if plan.refusal is not None:
            self._answer_repeatedly(read, plan.refusal, node.clock.monotonic())
        elif route is None or route.ready is None or (plan.options.index and route.index is None):
            self._start(connection, request)
        elif self._must_block(plan, route):
            connection.task = asyncio.get_running_loop().create_task(self._block(read))
        elif not route.fresh or is_fresh(node, plan.options):
            self._answer_now(read)
        elif plan.options.consistent:
            self._start(connection, request)
        else:
            self._unconfirmed.append(read)
            if self._confirming is None:
                self._confirming = asyncio.get_running_loop().create_task(self._confirm())

    def _has_valid_token(self, request: Request) -> bool | None:
        """Return None while ACLs are off."""
        gate = self._node.gate
        if not gate.mode.enabled:
            return None
        if isinstance(request.plan, Plan) and request.plan.refusal is None:  # a refusal has no options
            return gate.is_valid(request.plan.options.token)
        return gate.is_valid(token_of(request.target.partition("?")[2], request.headers))

    def _plan(self, connection: Connection, request: Request) -> Plan:
        plan = request.plan
        if not isinstance(plan, Plan):
            plan = request.plan = plan_of(connection, request, self._hosts, self._restrictions)
        excluded = self._node.log.leadership.excluded
        if excluded and plan.refusal is None and not plan.path.startswith(_SERVED_WHILE_EXCLUDED):
            return Plan(plan.endpoint, plan.route, refusal=self._failed(Unavailable(excluded), plan.route))
        return plan

    # -- reads without a task

    def _repeat(self, connection: Connection, plan: Plan, *, is_confirmed: bool = False) -> bool:
        """Send the answer to an equal read again, unless something has changed on which it depends."""
        node, route, repeat = self._node, plan.route, plan.repeat
        if (
            repeat is None
            or route is None
            or node.clock.monotonic() >= repeat.until
            or node.log.state.acl is not repeat.acl
            or connection.client != repeat.client
            or (plan.options.index and not is_confirmed and self._must_block(plan, route))
            or not (is_confirmed or not route.fresh or is_fresh(node, plan.options))
            or not repeat.is_current()
            or self._closing is not None
        ):
            return False
        connection.entrance.listening.request_began(connection, valid_token=repeat.valid_token)
        node.requests[route.path, route.method, repeat.status] += 1
        connection.answer(repeat.data, is_last=False)
        return True

    def _answer_now(self, read: _Read) -> None:
        """Answer a read from the present state. Its handler takes over if it has to wait, or to report an error."""
        connection, request, plan = read.connection, read.request, read.plan
        reply, began = None, self._node.clock.monotonic()
        try:
            if plan.route is not None and plan.route.ready is not None:
                reply = plan.route.ready(self._node, plan.call(connection))
        except CaserverError:
            pass
        except Exception:  # noqa: BLE001 see ``_handle``
            reply = _bug(request, plan)
        if reply is None:
            self._start(connection, request)
            return
        self._answer_repeatedly(read, reply, began)

    def _answer_repeatedly(self, read: _Read, reply: Reply, began: float) -> None:
        """Send a reply, and remember it for equal requests if it may be repeated."""
        connection, request, plan = read.connection, read.request, read.plan
        data = self._answer(connection, request, plan, reply)
        until, client = self._second_ends, connection.client
        is_same_second = until - began <= 1.0  # a token or leaf may have expired at its end
        if reply.is_current is not None and is_same_second and read.valid_token is not False and not request.is_last:
            plan.repeat = Repeat(data, until, client, read.acl, read.valid_token, reply.is_current, reply.status)
            connection.remember(request)

    def refuse_again(self, connection: Connection, data: bytes) -> bool:
        """Refuse a new leaf by the bytes of the request, like an equal request for another service in this second."""
        node = self._node
        if not node.overload.lasts:
            return False
        service, others = without_service(data)
        known = connection.known.get(others)
        if known is None or service in node.leaf_cache or not isinstance(known.plan, Plan):
            return False
        return self._repeat(connection, known.plan)

    async def _confirm(self) -> None:
        """Ask the leader once for all reads that wait, then answer them from the state of this server."""
        try:
            while self._unconfirmed:
                reads, self._unconfirmed = self._unconfirmed, []
                failure = await _failure_of(confirm(self._node))
                for read in reads:
                    self._answer_confirmed(read, failure)
        finally:
            self._confirming = None

    def _answer_confirmed(self, read: _Read, failure: CaserverError | None) -> None:
        connection, request, plan = read.connection, read.request, read.plan
        if connection.request is not request:  # the client is gone
            self._count_end()
        elif failure is not None:
            self._answer(connection, request, plan, self._failed(failure, plan.route))
        elif self._repeat(connection, plan, is_confirmed=True):
            self._count_end()
        else:
            self._answer_now(read)

    def _must_block(self, plan: Plan, route: Route) -> bool:
        log = self._node.log
        if self._closing is not None or route.index is None or not plan.options.index:
            return False
        return plan.options.index >= with_servers(self._node, plan.options, route.index)(log.state, log.leadership)

    async def _block(self, read: _Read) -> None:
        """Wait until there is a newer answer to a blocking query, or until its time is over, then answer it."""
        try:
            failure = await _failure_of(self._newer(read.plan.route, read.plan.call(read.connection)))
        except asyncio.CancelledError:  # see ``_handle``
            self._count_end()
            read.connection.transport.close()
            raise
        self._answer_confirmed(read, failure)

    async def _newer(self, route: Route | None, call: Call) -> None:
        if route is None or route.index is None:
            return
        await refresh(self._node, call.options)
        await block(self._node, call, with_servers(self._node, call.options, route.index))

    # -- requests with a task

    def _start(self, connection: Connection, request: Request, *, wait: bool = False) -> None:
        connection.task = asyncio.get_running_loop().create_task(self._handle(connection, request, wait=wait))

    async def _handle(self, connection: Connection, request: Request, *, wait: bool) -> None:
        """Run the handler of a request and answer; ``wait``: only when the rate of unauthenticated requests allows it."""
        plan = _NO_PLAN
        try:
            if wait:
                await self._pace.turn(client_address(connection.address) or connection.remote)
            plan = self._plan(connection, request)
            reply = plan.refusal or await self._run(connection, plan)
        except asyncio.CancelledError:  # the client is gone, or the server closes
            self._count_end()
            connection.transport.close()
            raise
        except Exception:  # noqa: BLE001 an unexpected exception becomes a bare 500 and a traceback in the log
            reply = _bug(request, plan)
        if reply.pieces is None:
            self._answer(connection, request, plan, reply)
        else:
            await self._stream(connection, request, plan, reply, reply.pieces)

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
            body = await connection.read_body(route.body_max)
            self._outlive(connection)
            return await route.handler(node, replace(call, body=body))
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

    def _answer(self, connection: Connection, request: Request, plan: Plan, reply: Reply) -> bytes:
        """Send a reply, and return its bytes."""
        self._count_end()
        if reply.on_end is not None:
            reply.on_end(connection.request is request and not connection.has_eof)
        if connection.request is not request:  # the client of a write is gone
            return b""
        is_last = self._is_last(connection)
        data = self._encode(request, plan, reply, is_last=is_last)
        connection.answer(data, is_last=is_last)
        return data

    def _is_last(self, connection: Connection) -> bool:
        """Whether the connection ends after the answer."""
        return not connection.skip_body() or self._closing is not None

    def _count_end(self) -> None:
        self._running -= 1
        if self._closing is not None and not self._running:
            self._closing.set()

    def _encode(self, request: Request, plan: Plan, reply: Reply, *, is_last: bool) -> bytes:
        """Count the answer and return its bytes."""
        node, now = self._node, self._node.clock.monotonic()
        node.requests[plan.path, plan.method, reply.status] += 1
        if now >= self._second_ends:
            moment = node.clock.now()
            self._date, self._second_ends = format_datetime(moment, usegmt=True), now + 1.0 - moment.microsecond / 1e6
        headers = {}
        if plan.endpoint is not None:
            headers["Vary"] = "Accept-Encoding"
            self._restrictions.add_headers(headers, secret=plan.route is not None and plan.route.protected)
        headers["Date"] = self._date
        return encode(request, reply, headers, is_last=is_last)

    async def _stream(
        self, connection: Connection, request: Request, plan: Plan, reply: Reply, pieces: Sequence[bytes]
    ) -> None:
        """Send a body in pieces. It is already compressed, so Accept-Encoding is ignored."""
        self._count_end()
        is_last = self._is_last(connection)
        is_chunked = request.version == "1.1"
        parts = (b"%x\r\n%b\r\n" % (len(piece), piece) if is_chunked else piece for piece in pieces)
        try:
            for part in (self._encode(request, plan, reply, is_last=is_last), *parts):
                await within(self._node.clock, PIECE_DEADLINE, connection.send(part))
        except TimeoutError:  # the client stopped reading; abort, so that it cannot take the part for the whole
            connection.transport.abort()
            return
        connection.answer(b"0\r\n\r\n" if is_chunked else b"", is_last=is_last)


async def _failure_of(waiting: Awaitable[object]) -> CaserverError | None:
    """Await something and return its failure; a bug becomes an internal error, as in ``_handle``."""
    try:
        await waiting
    except CaserverError as exc:
        return exc
    except Exception:  # noqa: BLE001 see above
        _log.exception("request_failed")
        return CaserverError(status.INTERNAL_ERROR)
    return None


def _bug(request: Request, plan: Plan) -> Reply:
    """Log the exception that is being handled, and return the reply."""
    _log.exception("request_failed", method=request.method, path=plan.path)
    return text_reply(status.INTERNAL_ERROR, HTTPStatus.INTERNAL_SERVER_ERROR)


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
