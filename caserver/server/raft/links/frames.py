"""Frames on a connection: a length (4 bytes, big-endian) and a payload.

``Frames`` hands every frame to a function as it arrives, without waking a task for it: a commit would wait for that. It
reads at most one frame ahead, and a frame that has begun must end in time.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import cast

# The largest message is an AppendEntries of 1 MiB of commands and one more of at most 256 KiB.
FRAME_BYTES_MAX = 8 << 20
LENGTH_BYTES = 4


class Malformed(ValueError):
    """The connection carried invalid bytes. The text does not repeat them."""


def frame(payload: bytes) -> bytes:
    """Return length and payload; ValueError if it is too long."""
    if len(payload) > FRAME_BYTES_MAX:
        raise ValueError(f"a payload of {len(payload)} bytes does not fit a frame of {FRAME_BYTES_MAX}")
    return len(payload).to_bytes(LENGTH_BYTES) + payload


class Frames(asyncio.Protocol):
    """The receiving end of a connection, and its transport to send on."""

    def __init__(self, *, first_limit: int, frame_seconds: float) -> None:
        """``first_limit`` bounds the bytes of the first frame, ``frame_seconds`` the time for the rest of a later one."""
        self._loop = asyncio.get_running_loop()
        self._first_limit, self._frame_seconds = first_limit, frame_seconds
        self._first: asyncio.Future[bytes] = self._loop.create_future()
        self._closed: asyncio.Future[None] = self._loop.create_future()
        self._transport: asyncio.Transport | None = None
        self._rest = bytearray()  # an incomplete frame, or frames from before ``deliver``
        self._needed = 0  # bytes of ``_rest`` that complete its first frame
        self._take: Callable[[bytes], None] | None = None
        self._taken: Callable[[], None] = lambda: None
        self._deadline: asyncio.TimerHandle | None = None

    @property
    def transport(self) -> asyncio.Transport:
        """The connection to send on."""
        if self._transport is None:
            raise RuntimeError("the connection is not made yet")
        return self._transport

    def abort(self) -> None:
        """Drop the connection, if it was made."""
        if self._transport is not None:
            self._transport.abort()

    async def first(self) -> bytes:
        """Return the first frame; EOFError or OSError if the connection ends before it, Malformed for an invalid length."""
        return await self._first

    async def deliver(self, take: Callable[[bytes], None], taken: Callable[[], None] = lambda: None) -> None:
        """Call ``take`` for every later frame until the connection ends, and ``taken`` after each batch.

        Raises the reason of the end: OSError, Malformed for an invalid length, TimeoutError, or an exception of ``take``.
        """
        self._take, self._taken, self._needed = take, taken, 0
        if not self._closed.done():
            self.transport.resume_reading()
            self.data_received(b"")
        await self._closed

    # -- asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Keep the transport."""
        self._transport = cast("asyncio.Transport", transport)  # true for streams on every loop

    def data_received(self, data: bytes) -> None:
        """Cut the data into frames."""
        if self._closed.done():
            return
        if self._rest:
            self._rest += data
            if len(self._rest) < self._needed:
                return
            data = bytes(self._rest)
            self._rest.clear()
        try:
            self._cut(data)
        except Exception as exc:  # noqa: BLE001 - ``deliver`` raises it
            self._end(exc)

    def eof_received(self) -> None:
        """The other end sends no more: end the connection."""
        self._end(None)

    def connection_lost(self, exc: Exception | None) -> None:
        """The connection is gone."""
        self._end(exc, closed=True)

    def _cut(self, data: bytes) -> None:
        position, size, self._needed = 0, len(data), LENGTH_BYTES
        while size - position >= LENGTH_BYTES:
            if self._take is None and self._first.done():
                self._needed = FRAME_BYTES_MAX  # reading pauses until the peer is known
                break
            begin = position + LENGTH_BYTES
            end = begin + self._length(data[position:begin])
            if end > size:
                self._needed = end - position
                break
            position = end
            self._hand_over(data[begin:end])
            if self._closed.done():
                return
        self._rest += data[position:]
        self._watch(begun=position > 0)
        if self._take is not None and position:
            self._taken()

    def _length(self, header: bytes) -> int:
        length, limit = int.from_bytes(header), self._first_limit if self._take is None else FRAME_BYTES_MAX
        if not 0 < length <= limit:
            raise Malformed(f"a frame of {length} bytes; 1 to {limit} are allowed")
        return length

    def _hand_over(self, payload: bytes) -> None:
        if self._take is not None:
            self._take(payload)
            return
        self.transport.pause_reading()
        self._first.set_result(payload)

    def _watch(self, *, begun: bool) -> None:
        """Limit the time for the rest of a later frame; the caller of ``first`` has a limit of its own."""
        if self._deadline is not None and (begun or not self._rest):
            self._deadline.cancel()
            self._deadline = None
        if self._deadline is None and self._rest and self._take is not None:
            late = TimeoutError("the rest of a frame did not arrive in time")
            self._deadline = self._loop.call_later(self._frame_seconds, self._end, late)

    def _end(self, exc: BaseException | None, *, closed: bool = False) -> None:
        if self._deadline is not None:
            self._deadline.cancel()
        if not self._first.done():
            self._first.set_exception(exc or EOFError("the other end closed the connection"))
            self._first.exception()  # no warning if the caller waits no more
        if not self._closed.done():
            if exc is None:
                self._closed.set_result(None)
            else:
                self._closed.set_exception(exc)
                self._closed.exception()
        if not closed:
            self.abort()
