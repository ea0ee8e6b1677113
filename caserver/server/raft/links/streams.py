"""The links between servers: mutual TLS 1.3 connections that carry framed ``messages``.

Every server dials the servers in its address book, and those that dialled it. It sends only on the connection that it dialled,
so a reconnect never mixes an old and a new stream. A newer inbound connection of a peer replaces its older one. A link
begins with a hello in each direction, and both ends refuse if they do not belong together (``Membership``). The certificate
proves the name of the peer.

A cached DNS name may still lead to the former address of a peer. If it fails, the address from which the peer has connected
is tried, with the same checks. Such a *detour* lasts as long as its link, and never enters the address book.

Two processes with one name replace each other's connections in turn. The peers report such *twins*, and tell both of them.

Unauthenticated connections cost little: few at a time, a short time each, small frames only, and one log line a minute. A
peer that does not read what is sent to it is disconnected, so memory stays bounded.
"""

from __future__ import annotations

import asyncio
import itertools
import socket
import ssl
from collections import Counter
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, NamedTuple
from zlib import crc32

import structlog
from msgspec import Struct
from msgspec.structs import replace

from caserver.common.backoff import Backoff
from caserver.common.net.acceptor import Acceptor
from caserver.common.net.dead_links import end_when_dead
from caserver.common.net.ip_addresses import is_ip
from caserver.common.net.throttle import Throttle
from caserver.health.links import LinkKind
from caserver.server.internode.addresses import AddressBook, ServerAddress
from caserver.server.internode.membership import HELLO_BYTES_MAX, Hello, Membership
from caserver.server.keys.node_identity import NodeIdentity, certified_name
from caserver.server.raft.links.frames import Frames, Malformed, frame
from caserver.server.raft.messages import Heartbeat, Message, decode, encode

Address = tuple[str, int]  # host (name or IP literal) and port

PAUSE_MIN_SECONDS, PAUSE_MAX_SECONDS = 0.05, 0.5  # between two attempts to dial
REFUSED_SECONDS = 2.0  # after a refusal, which a quick retry does not change
TWINS_SECONDS = 3.0  # after their last turn, for which twins are reported
UNAUTHENTICATED_CALM = 16  # with more of them, the listener accepts one connection per ACCEPT_PAUSE_SECONDS
ACCEPT_PAUSE_SECONDS = 0.01
_BACKLOG = 128  # small, so that a peer passes a full backlog at that rate before its attempt times out
_DISTRUST = "it holds another cluster_secret: write the same one on every server"
_DEAD_AFTER = 3  # seconds without a TCP acknowledgement; then the link is dead and is dialled again

# Log event for each counted event.
_EVENTS = {
    "accept_failed": "cannot accept connections of other servers",
    "connection_refused": "refused an unauthenticated connection",
    "message_refused": "refused a message of a peer and disconnected it",
    "peer_refused": "refused a peer",
    "peer_slow": "disconnected a peer that does not read",
    "peer_unreachable": "cannot reach a peer",
    "twins": "two processes run as the same server; stop the copy",
}

_log = structlog.get_logger("caserver.raft.links.streams")


class Limits(Struct, frozen=True):
    """Limits for the links of one server."""

    dial_seconds: float = 2.0  # for name resolution, connection, TLS and both hellos
    hello_seconds: float = 3.0  # the same, seen from the listener
    frame_seconds: float = 30.0  # for the rest of a frame that has begun
    unauthenticated: int = 64  # connections without a hello yet; a new one replaces the oldest
    send_bytes: int = 64 << 20  # unsent, for one peer


class _Refused(Exception):
    """The other end does not belong to this cluster; the text says why."""

    kind: LinkKind | None = LinkKind.REFUSED

    def __init__(self, peer: str, reason: str) -> None:
        super().__init__(reason)
        self.peer = peer  # the name in its certificate


class _Distrusted(_Refused):
    """One end has rejected the certificate of the other, so not even the name of the other end is proven."""

    kind = LinkKind.OTHER_SECRET


class _OtherServer(_Refused):
    """Another server has the address, which says nothing about the one that was dialled."""

    kind = None


class _NoHello(ConnectionError):
    """The other end has closed the connection after the handshake."""

    def __init__(self, peer: str | None) -> None:
        super().__init__(
            "it closed the connection without a hello: its log says why, or it holds another cluster_secret"
        )
        self.peer = peer  # the name in its certificate


class _Link(Struct, frozen=True, eq=False):
    """One authenticated connection."""

    peer: str
    frames: Frames
    transport: asyncio.Transport
    hello: Hello  # of the other end

    def abort(self) -> None:
        self.transport.abort()


class _Origin(NamedTuple):
    """Tells the processes of one peer apart."""

    process: str  # empty before release 0.6.0
    announced: str  # the address in its hello
    source: str  # of its connection


class Streams:
    """``Network`` over sockets. Everything runs on the loop that calls ``start``.

    ``receive`` gets the messages of a peer in order. ``on_link`` is called when the outgoing link to a peer comes up
    or goes down, the latter also during ``send``. ``on_read`` is called after each batch of messages that arrived together.
    After ``on_defect`` the server must stop. ``process`` differs for each start of a server.
    """

    def __init__(
        self,
        node: str,
        addresses: AddressBook,
        *,
        bind: Address,
        identity: NodeIdentity,
        membership: Membership,
        receive: Callable[[str, Message], None],
        on_link: Callable[[str, bool], None],
        limits: Limits | None = None,
        process: str = "",
        on_read: Callable[[], None] = lambda: None,
        on_defect: Callable[[Exception], None],
    ) -> None:
        self._node = node
        self._limits = limits or Limits()
        self._addresses = addresses
        self._dialled: set[str] = set()  # peers with a task that dials
        self._bind = bind
        self._membership = membership
        self._receive = receive
        self._on_link, self._on_read, self._on_defect = on_link, on_read, on_defect
        self._acceptor: Acceptor | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self._unauthenticated: dict[asyncio.Task[None], None] = {}  # in the order of their arrival
        self._outbound: dict[str, _Link] = {}
        self._inbound: dict[str, _Link] = {}
        self._origins: dict[str, list[_Origin]] = {}  # of the last inbound links of a peer that replaced each other
        self._process = process
        self._twin_timers: dict[str, asyncio.TimerHandle] = {}
        self._framed: tuple[Message, bytes] = (Heartbeat(0), b"")  # the last message sent
        self._throttle = Throttle()
        self.counts: Counter[str] = Counter()  # refusals and failures by kind
        self.is_listed: Callable[[str], bool] = lambda _: False  # a new server must prove that its name works
        self.detours: dict[str, str] = {}  # IP address by peer, while its outgoing link needs it
        self.renew(identity)

    def renew(self, identity: NodeIdentity) -> None:
        """Use this identity for new links, and end the links of peers that it does not trust."""
        self._identity = identity
        self._server_context, self._client_context = identity.server_context(), identity.client_context()
        for link in [*self._outbound.values(), *self._inbound.values()]:
            if not identity.trusts(link.transport.get_extra_info("ssl_object")):
                self._unlink(link)

    async def start(self) -> None:
        """Listen and begin to dial; OSError if the address cannot be bound."""
        listening = await _listen(self._bind)
        self._acceptor = Acceptor(listening, self._admit, lambda exc: self._notice("accept_failed", error=str(exc)))
        self._addresses.on_change = self._dial_all
        self._dial_all()

    @property
    def address(self) -> Address:
        """The address of this server; RuntimeError before ``start`` and after ``close``."""
        if self._acceptor is None:
            raise RuntimeError("the streams are not started")
        host, port = self._acceptor.socket.getsockname()[:2]
        return str(host), int(port)

    def send(self, peer: str, message: Message) -> bool:
        """Queue one message, in order, at most once; False if it was certainly not sent."""
        link = self._outbound.get(peer)
        if link is None:
            return False
        if message is not self._framed[0]:  # a leader sends the same object to one peer after the other
            self._framed = message, frame(encode(message))
        data = self._framed[1]
        transport = link.transport
        if transport.get_write_buffer_size() + len(data) > self._limits.send_bytes:
            self._notice("peer_slow", peer, waiting_bytes=transport.get_write_buffer_size())
            self._unlink(link)
            return False
        transport.write(data)
        return True

    def recheck(self) -> None:
        """Drop links that the membership refuses now, because the ID or the level of the cluster has changed."""
        for link in [*self._outbound.values(), *self._inbound.values()]:
            reason = self._membership.check(link.hello)
            if reason is not None:
                self._notice("peer_refused", link.peer, reason=reason)
                link.abort()

    def close(self) -> None:
        """Drop all links and stop listening; ``on_link`` is called for the links that were up."""
        if self._acceptor is not None:
            self._acceptor.close()
            self._acceptor = None
        for task in self._tasks:
            task.cancel()
        for link in [*self._outbound.values(), *self._inbound.values()]:
            self._unlink(link)

    async def wait_closed(self) -> None:
        """Return when all tasks and connections have ended after ``close``."""
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await asyncio.sleep(0)  # aborted transports close their sockets one turn later

    # -- dialling

    def _dial_all(self) -> None:
        if self._acceptor is not None:
            for peer in sorted({*self._addresses.wanted, *self._inbound} - self._dialled):
                self._dialled.add(peer)
                self._spawn(self._keep_dialling(peer))

    async def _keep_dialling(self, peer: str) -> None:
        """Keep a link to ``peer`` while it is wanted or has a link to this server."""
        backoff, addresses = Backoff(PAUSE_MIN_SECONDS, PAUSE_MAX_SECONDS), self._addresses
        for attempt in itertools.count():
            address = addresses.to_try(peer)
            if address is None or not (peer in addresses.wanted or peer in self._inbound):
                self._dialled.remove(peer)
                return
            caller = self._inbound.get(peer)
            try:
                link, used = await self._reach(peer, address)
            except _Refused as exc:
                addresses.failed(peer, f"{address}: {exc}", self._still_calls(peer, caller) or exc.kind)
                await asyncio.sleep(REFUSED_SECONDS)
                continue
            except (OSError, EOFError, ValueError) as exc:
                kind = LinkKind.HANGS_UP if isinstance(exc, _NoHello) and exc.peer == peer else None
                addresses.failed(peer, f"{address}: {_sentence(exc)}", kind or self._still_calls(peer, caller))
                self._membership.lose(peer)
            else:
                backoff.reset()
                addresses.reached(peer, address)
                await self._hold(link, used, is_detour=used != address)
            # Spread the attempts of servers that start together; a hash instead of chance keeps runs repeatable.
            spread = crc32(f"{self._node} {peer} {attempt}".encode()) / (1 << 32)
            await asyncio.sleep(backoff.next() * (1 + spread) / 2)

    def _still_calls(self, peer: str, before: _Link | None) -> LinkKind | None:
        """A failed attempt shows a one-way link only if the peer was connected to this server all the time."""
        return LinkKind.INBOUND_ONLY if before is not None and before is self._inbound.get(peer) else None

    async def _reach(self, peer: str, address: ServerAddress) -> tuple[_Link, ServerAddress]:
        """Return a link with its address: ``address``, otherwise a detour. Only a failure of ``address`` is logged or raised."""
        try:
            return await self._dial(peer, address), address
        except (_Refused, OSError, EOFError, ValueError) as exc:
            if isinstance(exc, _Refused):
                self._notice("peer_refused", peer, reason=str(exc), address=str(address))
            else:
                self._notice("peer_unreachable", peer, address=str(address), error=_sentence(exc))
            if (detour := self._detour(peer, address)) is not None:
                with suppress(_Refused, OSError, EOFError, ValueError):  # behind NAT or a proxy, it leads elsewhere
                    return await self._dial(peer, detour), detour
            raise

    def _detour(self, peer: str, failed: ServerAddress) -> ServerAddress | None:
        """Return the address from which a listed peer is connected, if the name that it gives itself has failed."""
        link = self._inbound.get(peer)
        if link is None or not self.is_listed(peer) or is_ip(failed.host):
            return None
        source = link.transport.get_extra_info("peername")
        if source is None or (link.hello.address or failed)[:2] != failed[:2]:  # then its own address is tried next
            return None
        return failed._replace(host=str(source[0]).removeprefix("::ffff:"))

    async def _dial(self, peer: str, address: ServerAddress) -> _Link:
        frames = self._frames()
        try:
            async with asyncio.timeout(self._limits.dial_seconds):
                await asyncio.get_running_loop().create_connection(
                    lambda: frames, address.host, address.port, ssl=self._client_context, server_hostname=""
                )
                return await self._greet(frames, peer)
        except BaseException as exc:
            frames.abort()
            if _is_distrust(exc):
                raise _Distrusted(peer, _DISTRUST) from exc
            raise

    async def _hold(self, link: _Link, address: ServerAddress, *, is_detour: bool) -> None:
        """Keep an outgoing link until it ends; the other end never sends anything on it."""
        self._outbound[link.peer] = link
        self._note_direction(link.peer)
        if is_detour:
            self.detours[link.peer] = address.host
        _log.info("connected to a peer", peer=link.peer, address=str(address))
        try:
            self._on_link(link.peer, True)
            await link.frames.deliver(_refuse)
        except OSError, Malformed:
            pass  # the link is gone, for whatever reason
        finally:
            self._unlink(link)

    def _unlink(self, link: _Link) -> None:
        link.abort()
        if self._inbound.get(link.peer) is link:
            del self._inbound[link.peer]
            self._note_direction(link.peer)
        if self._outbound.get(link.peer) is link:
            del self._outbound[link.peer]
            self._note_direction(link.peer)
            self.detours.pop(link.peer, None)
            _log.info("disconnected from a peer", peer=link.peer)
            self._on_link(link.peer, False)

    def _note_direction(self, peer: str) -> None:
        is_one_way = peer in self._outbound and peer not in self._inbound
        self._addresses.note_link(peer, LinkKind.OUTBOUND_ONLY if is_one_way else None)

    # -- listening

    def _admit(self, connection: socket.socket, address: Address) -> None:
        if len(self._unauthenticated) >= self._limits.unauthenticated:
            self.counts["connection_evicted"] += 1
            next(iter(self._unauthenticated)).cancel()
        task = self._spawn(self._serve(connection, str(address[0])))
        self._unauthenticated[task] = None
        task.add_done_callback(self._authenticated)
        task.add_done_callback(lambda _: connection.close())  # also if it is cancelled before it ran a step
        if self._acceptor is not None and len(self._unauthenticated) > UNAUTHENTICATED_CALM:
            self._acceptor.pause(ACCEPT_PAUSE_SECONDS)

    def _authenticated(self, task: asyncio.Task[None]) -> None:
        self._unauthenticated.pop(task, None)

    async def _serve(self, connection: socket.socket, address: str) -> None:
        frames = self._frames()
        try:
            async with asyncio.timeout(self._limits.hello_seconds):
                await asyncio.get_running_loop().connect_accepted_socket(
                    lambda: frames,
                    connection,
                    ssl=self._server_context,
                    ssl_handshake_timeout=self._limits.hello_seconds,
                )
                link = await self._greet(frames)
        except BaseException as exc:
            frames.abort()
            if isinstance(exc, _Refused):
                self._notice("peer_refused", exc.peer, address=address, reason=str(exc))
            elif isinstance(exc, OSError | EOFError | ValueError):
                # Equal kinds count as equal log lines, or clients with many addresses could fill the log.
                self._notice("connection_refused", kind=type(exc).__name__, address=address, reason=_sentence(exc))
            else:
                raise
            return
        task = asyncio.current_task()
        if task is not None:
            self._authenticated(task)
        older = self._inbound.get(link.peer)
        self._inbound[link.peer] = link
        self._note_direction(link.peer)
        self._note_origin(
            link.peer, _Origin(link.hello.process, str(link.hello.address), address), replaces=older is not None
        )
        if older is not None:
            older.abort()
        self._dial_all()
        try:
            await self._read_messages(link)
        finally:
            self._unlink(link)

    def _note_origin(self, peer: str, origin: _Origin, *, replaces: bool) -> None:
        """A server that restarts replaces its former link once. Only a twin comes back."""
        turns = self._origins[peer] = [*self._origins[peer][-2:], origin] if replaces else [origin]
        match turns:
            case [first, other, again] if first.process == again.process != other.process:
                places = {first.announced, other.announced}
                if len(places) == 1 and first.source != other.source:
                    places = {first.source, other.source}
                self._note_twins(peer, tuple(sorted(places)))

    def _note_twins(self, name: str, places: tuple[str, ...]) -> None:
        twins = self._addresses.twins
        twins[name] = places
        self._notice("twins", name, addresses=", ".join(places))
        if timer := self._twin_timers.get(name):
            timer.cancel()
        self._twin_timers[name] = asyncio.get_running_loop().call_later(TWINS_SECONDS, twins.pop, name)

    async def _read_messages(self, link: _Link) -> None:
        def take(payload: bytes) -> None:
            if self._inbound.get(link.peer) is not link:
                return  # a newer connection replaced it
            try:
                message = decode(payload)
            except ValueError as exc:
                raise Malformed(str(exc)) from exc
            self._receive(link.peer, message)

        try:
            await link.frames.deliver(take, self._on_read)
        except OSError:
            return
        except Malformed as exc:
            self._notice("message_refused", link.peer, reason=_sentence(exc), peer_release=link.hello.release)
        finally:
            self._on_read()  # a fault may have interrupted the last batch

    # -- both

    async def _greet(self, frames: Frames, dialled: str | None = None) -> _Link:
        """Exchange hellos on a new connection; _Refused unless the other end belongs to this cluster.

        Both ends send their hello before they check the other one, so that both can log the reason of a refusal.
        """
        transport = frames.transport
        _tune(transport)
        if dialled is not None:
            transport.write(self._hello(dialled))
        connection = transport.get_extra_info("ssl_object")
        peer = certified_name(connection)
        hello = Hello.decode(await _first_frame(frames, peer))
        if dialled is None:
            transport.write(self._hello(hello.node))
        if peer is None:
            raise _Refused(hello.node, "its certificate names no server")
        if not self._identity.trusts(connection):  # its secret was dropped after the handshake began
            raise ConnectionError(_DISTRUST)
        if dialled not in {None, peer}:
            raise _OtherServer(peer, f"server {peer} answers there: correct the name or the address")
        reason = self._mistake(hello, peer)
        if reason is None:
            self._membership.hear(hello)
            reason = self._membership.check(hello)
        if reason is not None:
            raise _Refused(peer, reason)
        self._membership.meet(hello)
        if hello.twins:
            self._note_twins(self._node, hello.twins)
        if hello.address is not None:
            self._addresses.announce(peer, hello.address)
        return _Link(peer, frames, transport, hello)

    def _hello(self, to: str) -> bytes:
        hello = self._membership.hello(self._node, to=to, address=self._addresses.of(self._node))
        return frame(replace(hello, process=self._process, twins=self._addresses.twins.get(to, ())).encode())

    def _mistake(self, hello: Hello, peer: str) -> str | None:
        """Return why names or addresses are mixed up; the certificate of the other end names ``peer``."""
        if peer == self._node:
            return f"two servers run under the name {peer}: give one of them the node_name of its own `peer` block"
        if hello.node != peer:
            return f"it calls itself {hello.node[:64]} but has the certificate of {peer}"
        if hello.to != self._node:
            return f"it looks for server {hello.to[:64]} at the address of this server: correct its `peer` addresses"
        return None

    def _frames(self) -> Frames:
        return Frames(first_limit=HELLO_BYTES_MAX, frame_seconds=self._limits.frame_seconds)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._ended)
        return task

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        defect = None if task.cancelled() else task.exception()
        if isinstance(defect, Exception):
            self._on_defect(defect)

    def _notice(self, event: str, peer: str = "", *, kind: str = "", **details: object) -> None:
        """Count an event and log it, unless the same was logged within the last minute."""
        self.counts[event] += 1
        # A peer with another reason is news; unauthenticated clients could invent reasons without end.
        line = (event, peer, str(details.get("reason", details.get("error", "")) if peer else kind))
        if not self._throttle.allows(line, asyncio.get_running_loop().time()):
            return
        if peer:
            details["peer"] = peer
        _log.warning(_EVENTS[event], **details)


def _refuse(_: bytes) -> None:
    raise Malformed("the server that was dialled must not send messages on this connection")


async def _first_frame(frames: Frames, peer: str | None) -> bytes:
    """Return the hello of the server that was dialled. It may refuse our certificate only now, after our handshake (TLS 1.3)."""
    try:
        return await frames.first()
    except (ConnectionError, EOFError) as exc:
        raise _NoHello(peer) from exc


async def _listen(bind: Address) -> socket.socket:
    host, port = bind
    loop = asyncio.get_running_loop()
    found = await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    family, _, _, _, address = found[0]
    both = family == socket.AF_INET6 and address[0] == "::" and socket.has_dualstack_ipv6()
    return socket.create_server(address[:2], family=family, backlog=_BACKLOG, dualstack_ipv6=both)


def _tune(transport: asyncio.Transport) -> None:
    """Send without delay and notice a dead link in seconds."""
    connection: socket.socket = transport.get_extra_info("socket")
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    end_when_dead(connection, _DEAD_AFTER)


def _is_distrust(exc: BaseException) -> bool:
    """Whether one end rejected the certificate of the other, which is signed with the cluster secret."""
    return isinstance(exc, ssl.SSLCertVerificationError) or (
        isinstance(exc, ssl.SSLError) and "UNKNOWN_CA" in (exc.reason or "")
    )


def _sentence(exc: BaseException) -> str:
    if _is_distrust(exc):
        return _DISTRUST
    if isinstance(exc, ssl.SSLError):
        return f"TLS failed ({exc.reason or exc})"
    if isinstance(exc, ConnectionResetError) and not str(exc):
        return "it closed the connection during the handshake: its log says why, or it holds another cluster_secret, or a proxy there reaches no server"
    if isinstance(exc, TimeoutError) and not str(exc):
        return "no answer in time"
    return str(exc) or type(exc).__name__
