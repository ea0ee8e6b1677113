"""Both ends of the connection between two servers: a WebSocket over mutual TLS that carries many frames at a time.

Step 3 of a leaf: ask the leader.

Each frame has a number, and its answer repeats it. One POST for each frame would take twice as long. The listener accepts
only the requests in ``server.operations``. A server that does not lead refuses most of them with NotLeader and never
forwards them again. The peer's name comes from its certificate; the client's address in a frame is used only for logs
and the audit trail.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from typing import Any

import aiohttp
import msgspec
import structlog
from aiohttp import hdrs, web

from caserver.common.awaiting import shielded
from caserver.common.net.dead_links import end_when_dead
from caserver.common.net.host_port import host_port
from caserver.common.net.listening import Limits
from caserver.common.net.web_server import WebServer
from caserver.errors import CaserverError, CommitUnknown, InvalidRequest, NotLeader, Unavailable
from caserver.server.acl.permissions import Caller
from caserver.server.keys.node_identity import NodeIdentity, certified_name
from caserver.server.node.frames import decode_request, encode_answer
from caserver.server.node.to_leader import SlowHandshake
from caserver.server.operations.request import Answer, Request
from caserver.server.state.stored.level_numbers import FIRST_LEVEL

PATH = "/internal"
# Bytes. The largest request body of the API fits, escaped as JSON, and so do 128 ML-DSA leaves with full chains. Releases
# up to 0.3.0 take only half as much.
FRAME_MAX = 8 * 1024 * 1024
_NUMBER_BYTES = 8  # before each frame
_CONNECTIONS_MAX = 1024  # from all peers
_CONNECT_TIMEOUT = 3.0  # seconds, including the handshakes
_ACCEPT_TIMEOUT = 1.0  # seconds, without the handshakes
_NEWCOMERS = 64  # connections at the listener that have not yet presented the certificate of a peer
_DEAD_AFTER = 6  # seconds without a TCP acknowledgement
# Seconds until a ping on a silent connection, which ends after half as long again. A peer that is only busy must keep it,
# because it could not finish a new handshake either.
_HEARTBEAT = 20.0
_SHUTDOWN_TIMEOUT = 5.0
_CLOSING_TIMEOUT = 1.0  # seconds that a peer has to confirm the end of a connection
_log = structlog.get_logger("caserver.forwarding")
_aiohttp_log = logging.getLogger("caserver.forwarding.http")

Serve = Callable[[Caller, Request[Any]], Awaitable[Answer]]


class _WrongPeer(aiohttp.ClientConnectionError):
    """A new connection ends at another server than expected; nothing was sent."""


class _PeerConnector(aiohttp.TCPConnector):
    """Connections to one peer. A connection that ends at another server is closed before anything is sent."""

    def __init__(self, peer: str) -> None:
        super().__init__(use_dns_cache=False)
        self._expected = peer

    async def connect(self, req: Any, traces: Any, timeout: Any) -> Any:  # noqa: ASYNC109 the base class's signature
        """Open a connection (the session calls this)."""
        connection = await super().connect(req, traces, timeout)
        transport = connection.transport
        proven = None if transport is None else certified_name(transport.get_extra_info("ssl_object"))
        if transport is None or proven != self._expected:
            connection.close()
            raise _WrongPeer(f"it identifies itself as {proven!r}")
        end_when_dead(transport.get_extra_info("socket"), _DEAD_AFTER)
        return connection


async def _is_open(host: str, port: int) -> bool:
    """Return whether a port accepts connections. The kernel does that even while its program is busy."""
    try:
        async with asyncio.timeout(_ACCEPT_TIMEOUT):
            transport, _ = await asyncio.get_running_loop().create_connection(asyncio.Protocol, host, port)
    except OSError:
        return False
    transport.abort()
    return True


class _Link:
    """An open connection to a peer."""

    def __init__(self, socket: aiohttp.ClientWebSocketResponse, identity: NodeIdentity) -> None:
        self.identity = identity  # of this server, when it connected
        self._socket = socket
        self._numbers = itertools.count()
        self._answers: dict[bytes, asyncio.Future[bytes]] = {}  # by number of the frame
        self._reader = asyncio.get_running_loop().create_task(self._read())

    @property
    def is_open(self) -> bool:
        """Whether frames can be sent."""
        return not self._reader.done()

    async def exchange(self, frame: bytes) -> bytes:
        """Send a frame and return its answer; ConnectionError if the connection ends before."""
        number = next(self._numbers).to_bytes(_NUMBER_BYTES, "big")
        answer: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self._answers[number] = answer
        try:
            await self._socket.send_bytes(number + frame)
            return await answer
        finally:
            del self._answers[number]
            answer.cancel()  # ``retire`` may wait for it

    async def close(self) -> None:
        """Close the connection."""
        await self._socket.close()
        await self._reader

    async def retire(self) -> None:
        """Close the connection once the frames on it are answered or given up."""
        try:
            if self._answers:
                await asyncio.wait(self._answers.values())
        finally:
            await self.close()

    async def _read(self) -> None:
        try:
            async for message in self._socket:
                if message.type is aiohttp.WSMsgType.BINARY:
                    self._settle(message.data)
        except ConnectionError:
            pass  # aiohttp could not answer a ping
        finally:
            for answer in self._answers.values():
                if not answer.done():
                    answer.set_exception(ConnectionResetError("the connection has ended"))

    def _settle(self, data: bytes) -> None:
        answer = self._answers.get(data[:_NUMBER_BYTES])
        if answer is not None and not answer.done():  # otherwise nobody waits for it any more
            answer.set_result(data[_NUMBER_BYTES:])


class Channel:
    """The listener of this server for its peers, and the connections to them."""

    def __init__(
        self,
        identity: NodeIdentity,
        *,
        address_of: Callable[[str], tuple[str, int] | None],
        bind: tuple[str, int],
        connections: int = _CONNECTIONS_MAX,
        frame_max: int = FRAME_MAX,
        detour_of: Callable[[str], str | None] = lambda _: None,
        level: Callable[[], int] = lambda: FIRST_LEVEL,  # of the cluster
    ) -> None:
        """``address_of`` returns the present address of another server of the cluster, and None for any other name.

        ``frame_max`` is the size limit for requests and answers, in bytes. ``detour_of`` returns the IP address of a server
        whose DNS name has failed; it is tried before that name.
        """
        self._frame_max = frame_max
        self._message_max = frame_max + _NUMBER_BYTES + 1  # aiohttp refuses a message that has exactly the limit
        self._identity, self._client_context = identity, identity.client_context()
        self._address_of, self._detour_of = address_of, detour_of
        self._bind = bind
        self._sessions: dict[str, aiohttp.ClientSession] = {}
        self._level = level
        self._links: dict[str, asyncio.Task[_Link]] = {}  # to each peer; open, being opened, or failed
        self._http: WebServer | None = None
        self._retiring: set[asyncio.Task[None]] = set()
        self._sockets: dict[web.WebSocketResponse, asyncio.Transport] = {}  # from peers
        self._limits = Limits(
            connections + _NEWCOMERS,
            per_client=0,
            newcomers=_NEWCOMERS,
            opening_seconds=_CONNECT_TIMEOUT,
            dual_stack=True,
        )
        self._answering: set[asyncio.Task[None]] = set()
        self._is_closed = False

    async def start(self, serve: Serve) -> None:
        """Bind the listener and answer requests with ``serve``; OSError if the address cannot be bound."""
        tls = self._identity.server_context()
        http = WebServer(partial(self._handle, serve), self._bind, limits=self._limits, tls=tls, logger=_aiohttp_log)
        await http.listening.start()
        self._http = http

    def renew(self, identity: NodeIdentity) -> None:
        """Use this identity for all further frames, and end the connections from peers that it does not trust.

        Connections to peers are replaced, too. So an honest peer has none with a former secret when that is dropped.
        """
        self._identity, self._client_context = identity, identity.client_context()
        if self._http is not None:
            self._http.listening.renew(limits=self._limits, tls=identity.server_context())
        for transport in self._sockets.values():
            if not identity.trusts(transport.get_extra_info("ssl_object")):
                transport.abort()
        while self._links:
            task = asyncio.get_running_loop().create_task(self._retire(self._links.popitem()[1]))
            self._retiring.add(task)
            task.add_done_callback(self._retiring.discard)

    async def _retire(self, opening: asyncio.Task[_Link]) -> None:
        with suppress(CaserverError, aiohttp.ClientError, OSError):
            await (await opening).retire()

    @property
    def address(self) -> tuple[str, int]:
        """Host and port that the listener is bound to."""
        if self._http is None:
            raise RuntimeError("the channel is not started")
        return self._http.listening.addresses[0]

    async def close(self, *, grace: float = _SHUTDOWN_TIMEOUT) -> None:
        """Stop listening, let running requests finish within ``grace`` seconds, close all connections."""
        http, self._http = self._http, None
        if http is not None:
            http.listening.close()
        if self._answering:
            await asyncio.wait(self._answering, timeout=grace)
        self._is_closed = True
        for task in self._retiring:
            task.cancel()
        opened = await asyncio.gather(*self._links.values(), *self._retiring, return_exceptions=True)
        links = [link.close() for link in opened if isinstance(link, _Link)]
        await asyncio.gather(*links, *(socket.close() for socket in self._sockets), return_exceptions=True)
        for session in self._sessions.values():
            await session.close()
        self._links.clear()
        self._sessions.clear()
        if http is not None:
            await http.shutdown(_CLOSING_TIMEOUT)
            await http.listening.wait_closed()

    async def send(self, node: str, frame: bytes, deadline: float) -> bytes:
        """Send one frame to ``node`` and return the answer frame (port ``Hop``)."""
        if len(frame) > self._frame_max:
            raise InvalidRequest(f"a frame between servers is larger than {self._frame_max} bytes")
        try:
            link = await self._link(node)
            while link.identity is not self._identity:  # it was opened during a change of the secrets
                link = await self._link(node)
        except (aiohttp.ClientError, TimeoutError, OSError) as exc:
            raise NotLeader(f"{node} cannot be reached") from exc
        try:
            async with asyncio.timeout(deadline):
                return await link.exchange(frame)
        except (aiohttp.ClientError, TimeoutError, OSError) as exc:
            # The connection may break before or after the frame arrived.
            raise CommitUnknown(f"{node} did not answer") from exc

    async def _link(self, node: str) -> _Link:
        """Return the open connection to a peer, or open one for everybody who waits for it."""
        if self._is_closed:  # nothing would close a new connection
            raise NotLeader("this server stops")
        opening = self._links.get(node)
        if opening is not None and opening.done():
            failed = opening.cancelled() or opening.exception() is not None
            if not failed and opening.result().is_open:
                return opening.result()
            opening = None
        if opening is None:
            opening = self._links[node] = asyncio.get_running_loop().create_task(self._connect(node))
        return await shielded(opening)

    async def _connect(self, node: str) -> _Link:
        if (address := self._address_of(node)) is None:
            raise NotLeader(f"{node} is not among the known servers")
        host, port = address
        if (detour := self._detour_of(node)) is not None:
            with suppress(aiohttp.ClientError, OSError, SlowHandshake):  # it may lead only to the port of Raft
                return await self._open(node, detour, port)
        return await self._open(node, host, port)

    async def _open(self, node: str, host: str, port: int) -> _Link:
        url, identity = f"https://{host_port(host, port)}{PATH}", self._identity
        try:
            async with asyncio.timeout(_CONNECT_TIMEOUT):
                socket = await self._session(node).ws_connect(
                    url,
                    ssl=self._client_context,
                    timeout=aiohttp.ClientWSTimeout(ws_close=_CLOSING_TIMEOUT),
                    heartbeat=_HEARTBEAT,
                    max_msg_size=self._message_max,
                )
        except TimeoutError as exc:
            if await _is_open(host, port):
                raise SlowHandshake(f"{node} has not finished the handshake in time") from exc
            raise
        return _Link(socket, identity)

    def _session(self, node: str) -> aiohttp.ClientSession:
        session = self._sessions.get(node)
        if session is None:
            session = self._sessions[node] = aiohttp.ClientSession(
                connector=_PeerConnector(node),
                cookie_jar=aiohttp.DummyCookieJar(),
                auto_decompress=False,
                trust_env=False,
                skip_auto_headers=(hdrs.USER_AGENT, hdrs.ACCEPT, hdrs.ACCEPT_ENCODING),
            )
        return session

    async def _handle(self, serve: Serve, request: web.BaseRequest) -> web.StreamResponse:
        transport = request.transport
        connection = None if transport is None else transport.get_extra_info("ssl_object")
        peer = certified_name(connection) if self._identity.trusts(connection) else None
        if transport is None or peer is None or self._address_of(peer) is None:
            _log.warning("connection refused: not a server of this cluster", peer=peer)
            if transport is not None:
                transport.abort()
            return web.Response(status=HTTPStatus.FORBIDDEN)
        socket = web.WebSocketResponse(
            timeout=_CLOSING_TIMEOUT,
            heartbeat=_HEARTBEAT,
            compress=False,
            max_msg_size=self._message_max,
        )
        if request.raw_path != PATH or not socket.can_prepare(request):
            return web.Response(status=HTTPStatus.NOT_FOUND)
        self._sockets[socket] = transport
        try:
            await socket.prepare(request)
            await self._receive(serve, peer, socket)
        finally:
            del self._sockets[socket]
        return socket

    async def _receive(self, serve: Serve, peer: str, socket: web.WebSocketResponse) -> None:
        """Answer the frames of one connection until it ends.

        It never stops reading: otherwise slow requests would delay all others, and no ping would be answered.
        """
        with suppress(ConnectionError):  # the peer has gone, and a pong cannot be sent
            async for message in socket:
                if message.type is not aiohttp.WSMsgType.BINARY:
                    break
                task = asyncio.get_running_loop().create_task(self._answer(serve, peer, socket, message.data))
                self._answering.add(task)
                task.add_done_callback(self._answering.discard)

    async def _answer(self, serve: Serve, peer: str, socket: web.WebSocketResponse, data: bytes) -> None:
        answer = encode_answer(await self._perform(serve, peer, data[_NUMBER_BYTES:]), self._level())
        if len(answer) > self._frame_max:
            answer = encode_answer(Unavailable(f"the answer is larger than {self._frame_max} bytes"))
        with suppress(ConnectionError):  # the peer is gone
            await socket.send_bytes(data[:_NUMBER_BYTES] + answer)

    async def _perform(self, serve: Serve, peer: str, frame: bytes) -> Answer | CaserverError:
        try:
            caller, operation = decode_request(frame)
            _, _, client = caller.source.partition(" ")
            source = f"{peer} {client}".rstrip()
            return await serve(msgspec.structs.replace(caller, source=source), operation)
        except CaserverError as exc:
            return exc
        except Exception:  # noqa: BLE001 a bug is logged here; the peer learns no details
            _log.exception("request of a peer failed", peer=peer)
            return CaserverError("internal error")
