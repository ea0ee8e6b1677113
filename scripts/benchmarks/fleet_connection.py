"""TLS connections for thousands of simulated hosts in a process.

The buffers, readers and timers of asyncio would cost as much memory and time as the servers that are measured.
"""

from __future__ import annotations

import asyncio
import gzip
import select
import socket
import ssl
import struct
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache, partial
from http import HTTPStatus

from caserver.server.raft.mailbox import settle
from scripts.benchmarks.wrk import Failed

Address = tuple[str, int]
Answer = tuple[dict[str, str], bytes]  # headers in lower case, and body
_SWEEP = 0.5  # seconds between two searches for timeouts
_LATE = 2.0  # seconds by which such a search may be late without a report
_TRAFFIC = struct.Struct("120xQQII")  # of TCP_INFO: bytes sent and received, segments sent and received
_HEADERS = 52  # bytes of IPv4 and TCP in each segment


_unpacked = lru_cache(maxsize=16)(gzip.decompress)  # all hosts get the same roots


class Refused(Exception):
    """A request failed; the status is 0 without an answer."""

    def __init__(self, text: str, status: int = 0, retry_after: float | None = None) -> None:
        super().__init__(text)
        self.status, self.retry_after = status, retry_after
        self.is_outage = not status or status >= HTTPStatus.INTERNAL_SERVER_ERROR
        self.signs = 0  # of life, before the failure


class Sockets:
    """Wakes the tasks that wait for their sockets."""

    def __init__(self) -> None:
        self._epoll = select.epoll()
        self._waiting: dict[int, asyncio.Future[None]] = {}  # by descriptor
        self._deadlines: dict[int, float] = {}
        self.open: set[Connection] = set()
        self.closed_bytes = 0

    def traffic(self) -> int:
        """Return the bytes of all connections so far."""
        return self.closed_bytes + sum(each.traffic() for each in self.open)

    def add(self, connection: socket.socket) -> None:
        """Watch a socket until it is closed."""
        self._epoll.register(connection, select.EPOLLIN | select.EPOLLOUT | select.EPOLLET)

    def event(self, connection: socket.socket, deadline: float) -> asyncio.Future[None]:
        """Return a future for the next event of a socket; it fails with TimeoutError soon after the monotonic deadline."""
        number, future = connection.fileno(), asyncio.get_running_loop().create_future()
        self._waiting[number], self._deadlines[number] = future, deadline
        return future

    async def run(self, failures: Counter[str]) -> None:
        """Report events and timeouts. Count in ``failures`` if this process is too slow for its hosts."""
        asyncio.get_running_loop().add_reader(self._epoll, self._wake)
        while True:
            due = time.monotonic() + _SWEEP
            await asyncio.sleep(_SWEEP)
            if (now := time.monotonic()) - due > _LATE:
                failures[f"the simulated hosts were over {_LATE:g} s late, and may cause their own timeouts"] += 1
            for number in [number for number, at in self._deadlines.items() if at < now]:
                del self._deadlines[number]
                if (future := self._waiting.pop(number, None)) and not future.done():
                    future.set_exception(TimeoutError())

    def _wake(self) -> None:
        for number, _ in self._epoll.poll(0):
            if future := self._waiting.pop(number, None):
                settle(future, None)


class Connection:
    """A connection for one request after another. Its methods raise OSError, which includes a timeout."""

    def __init__(self, at: Address, sockets: Sockets) -> None:
        try:
            self.at, self.socket = at, socket.socket()
        except OSError as exc:
            raise Failed(f"the simulated hosts cannot open more connections: {exc.strerror}") from None
        self._sockets, self._deadline = sockets, 0.0
        self.calls = self.signs = 0  # signs of life during the last call
        sockets.open.add(self)

    def traffic(self) -> int:
        """Return the bytes in both directions as the kernel counts them, with the headers of IP and TCP."""
        found = self.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TRAFFIC.size)
        sent, received, *segments = _TRAFFIC.unpack(found)
        return int(sent + received + _HEADERS * sum(segments))

    def close(self) -> None:
        """Close the socket, and keep the count of its bytes."""
        with suppress(OSError):  # a failed handshake may have closed it
            self._sockets.closed_bytes += self.traffic()
        self._sockets.open.discard(self)
        self.socket.close()

    async def open(self, tls: ssl.SSLContext, source: str, seconds: float) -> None:
        """Connect from the address ``source``, and shake hands; each may take ``seconds``."""
        self._deadline = time.monotonic() + seconds
        self.socket.setblocking(False)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket.bind((source, 0))
        self.socket.connect_ex(self.at)
        self._sockets.add(self.socket)
        await self._event()
        self.socket.getpeername()  # raises if it is not connected
        self._deadline = time.monotonic() + seconds
        self.socket = tls.wrap_socket(self.socket, do_handshake_on_connect=False)
        await self._when_ready(self.socket.do_handshake)

    async def ask(self, request: bytes, seconds: float) -> Answer:
        """Send a request and return its answer; Refused unless its status is 200. A sign of life gives another ``seconds``."""
        self._deadline, self.calls, self.signs = time.monotonic() + seconds, self.calls + 1, 0
        await self._when_ready(partial(self.socket.send, request))
        await self._event()
        head, _, body = (await self._read()).partition(b"\r\n\r\n")
        while head.startswith(b"HTTP/1.1 100 "):
            self._deadline, self.signs = time.monotonic() + seconds, self.signs + 1
            head, _, body = (body or await self._read()).partition(b"\r\n\r\n")
        first, *lines = head.decode().lower().split("\r\n")
        headers = dict(line.split(": ", 1) for line in lines)
        while len(body) < int(headers["content-length"]):
            body += await self._read()
        if headers.get("content-encoding") == "gzip":
            body = _unpacked(body)
        if (status := int(first[9:12])) != HTTPStatus.OK:
            retry_after = float(headers.get("retry-after", 0)) or None
            raise Refused(f"{status} {body.decode().strip()}", status, retry_after)
        return headers, body

    def interrupt(self) -> None:
        """Make the step that another task waits for fail."""
        with suppress(OSError):
            socket.socket.shutdown(self.socket, socket.SHUT_RDWR)

    async def _read(self) -> bytes:
        if data := await self._when_ready(partial(self.socket.recv, 1 << 14)):
            return data
        raise ConnectionResetError

    async def _when_ready[T](self, step: Callable[[], T]) -> T:
        while True:
            try:
                return step()
            except ssl.SSLWantReadError, ssl.SSLWantWriteError:
                pass  # the exception must not live while the task waits
            await self._event()

    def _event(self) -> asyncio.Future[None]:
        return self._sockets.event(self.socket, self._deadline)
