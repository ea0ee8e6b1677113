"""Keeps the memory of waiting TLS connections small. Only this module uses private names of asyncio's TLS."""

from __future__ import annotations

import asyncio
import inspect
from asyncio import sslproto
from contextlib import suppress
from ssl import MemoryBIO, SSLContext, SSLObject, SSLWantReadError
from typing import Any

READ_BYTES = 16 << 10  # the largest TLS record
RECORD_BYTES = 1 << 10  # about as much as the handshake has sent at once
SPLIT_MAX = 64 << 10  # longer writes are downloads, for which speed counts


class NarrowTLS(sslproto.SSLProtocol):
    """The server side of TLS, without the 256 KiB that asyncio takes for each connection."""

    max_size = READ_BYTES
    is_one_of_many = False  # then it saves memory at the cost of a few microseconds for each KiB sent
    _outgoing: MemoryBIO
    _sslobj: SSLObject
    _ssl_writing_paused: bool
    _transport: Any
    _write_backlog: Any

    def __init__(
        self, protocol: asyncio.BaseProtocol, tls: SSLContext, shaken: asyncio.Future[None], buffer: memoryview
    ) -> None:
        """``buffer`` has READ_BYTES. The connections of one event loop can share it: asyncio copies its bytes at once."""
        super().__init__(shaken.get_loop(), protocol, tls, shaken, server_side=True)
        self._ssl_buffer = self._ssl_buffer_view = buffer

    @property
    def has_certificate(self) -> bool:
        """Whether the client has a valid certificate."""
        return bool(self._get_extra_info("peercert"))

    def connection_lost(self, exc: BaseException | None) -> None:
        """End the cycle that asyncio leaves. It would keep the memory of OpenSSL until a full garbage collection."""
        super().connection_lost(exc)
        self._app_protocol_get_buffer = self._app_protocol_buffer_updated = None

    def _do_write(self) -> None:
        """Encrypt one small record at a time, because the buffer for encrypted bytes never shrinks. Send them together."""
        if self.is_one_of_many and RECORD_BYTES < self._write_buffer_size <= SPLIT_MAX and not self._ssl_writing_paused:
            rest, records = memoryview(b"".join(self._write_backlog)), []
            with suppress(SSLWantReadError):  # asyncio sends the rest when more has arrived
                while rest:
                    rest = rest[self._sslobj.write(rest[:RECORD_BYTES]) :]
                    records.append(self._outgoing.read())
            self._write_backlog.clear()
            self._write_backlog += [rest] if rest else []
            self._write_buffer_size = len(rest)
            self._transport.write(b"".join(records))
        super()._do_write()  # type: ignore[misc]


def narrow_all_connections() -> None:
    """Give each later TLS connection of asyncio in this process a small buffer. A client cannot choose another class."""
    sslproto.SSLProtocol.max_size = READ_BYTES


def can_narrow(base: type = sslproto.SSLProtocol) -> bool:
    """Return whether asyncio still has the constructor and the private names that ``NarrowTLS`` relies on."""
    arguments = list(inspect.signature(base).parameters)[:5]
    used = {name for name in _names_in(NarrowTLS) if name.startswith("_")}
    return arguments == ["loop", "app_protocol", "sslcontext", "waiter", "server_side"] and (
        {*used, "max_size"} <= _names_in(base)
    )


def _names_in(owner: type) -> set[str]:
    """Return the names of the methods and properties of a class, and the names that they mention."""
    functions = [getattr(member, "fget", member) for member in vars(owner).values()]
    return {name for each in functions if inspect.isfunction(each) for name in (each.__name__, *each.__code__.co_names)}


def return_free_memory() -> None:
    """Give the free pages of the heap back to the system, if the C library is glibc.

    OpenSSL needs 30 KB more during a handshake than after it. Overlapping handshakes leave these as holes between the
    connections, and glibc by itself returns only the end of its heap.
    """
    with suppress(ImportError, OSError, AttributeError):
        import ctypes  # noqa: PLC0415 - seldom needed, and Python can be built without it

        ctypes.CDLL(None).malloc_trim(ctypes.c_size_t(0))
