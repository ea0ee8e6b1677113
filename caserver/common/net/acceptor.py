"""The accept loop of every listener. Without free file descriptors, it pauses and tries again."""

from __future__ import annotations

import asyncio
import select
import socket
from collections.abc import Callable
from typing import Any

EXHAUSTED_SECONDS = 0.1  # pause after accept() failed, usually without free file descriptors
# A request needs many turns of the event loop. With more handshakes in each, it times out and its client connects again.
_AT_ONCE = 4  # connections admitted in one turn
_SEEN_AT_ONCE = 64  # including those whose clients have left


class Acceptor:
    """Owns a listening socket, and passes each new connection and its address to ``admit``."""

    def __init__(
        self,
        listening: socket.socket,
        admit: Callable[[socket.socket, Any], None],
        failed: Callable[[OSError], None],
        *,
        drops_closed: bool = False,
    ) -> None:
        """With ``drops_closed``, a client that has closed its side is not admitted: it cannot finish a TLS handshake."""
        self.socket, self._admit, self._failed, self._drops_closed = listening, admit, failed, drops_closed
        self._loop = asyncio.get_running_loop()
        self._paused: asyncio.TimerHandle | None = None
        listening.setblocking(False)
        self._resume()

    def pause(self, seconds: float) -> None:
        """Leave new connections in the backlog for some time; for use in ``admit``."""
        self._loop.remove_reader(self.socket)
        self._paused = self._loop.call_later(seconds, self._resume)

    def close(self) -> None:
        """Close the listening socket."""
        if self._paused is not None:
            self._paused.cancel()
        self._loop.remove_reader(self.socket)
        self.socket.close()

    def _resume(self) -> None:
        self._paused = None
        self._loop.add_reader(self.socket, self._accept)  # a cancelled ``sock_accept`` could lose a connection

    def _accept(self) -> None:
        """Accept some of the waiting connections; the event loop calls this again for the rest."""
        admitted = 0
        for _ in range(_SEEN_AT_ONCE):
            try:
                connection, address = self.socket.accept()
            except BlockingIOError, ConnectionAbortedError:
                return
            except OSError as exc:
                self._failed(exc)
                self.pause(EXHAUSTED_SECONDS)
                return
            if self._drops_closed and _has_left(connection):
                connection.close()  # under load, handshakes with clients that gave up would make all others give up, too
                continue
            connection.setblocking(False)
            self._admit(connection, address)
            admitted += 1
            if self._paused is not None or admitted == _AT_ONCE:
                return


def _has_left(connection: socket.socket) -> bool:
    """Whether the client has closed its side, also behind unread bytes."""
    events = select.poll()
    events.register(connection, select.POLLRDHUP)
    return bool(events.poll(0))
