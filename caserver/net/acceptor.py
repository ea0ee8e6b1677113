"""The accept loop of every listener. Without free file descriptors, it pauses and tries again."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from typing import Any

EXHAUSTED_SECONDS = 0.1  # pause after accept() failed, usually without free file descriptors
# Connections accepted before other tasks run. Each may need a handshake, and a leaf needs many turns of the event loop.
# With more, a crowd of new connections makes the requests time out, and their clients join the crowd.
_AT_ONCE = 4


class Acceptor:
    """Owns a listening socket, and passes each new connection and its address to ``admit``."""

    def __init__(
        self, listening: socket.socket, admit: Callable[[socket.socket, Any], None], failed: Callable[[OSError], None]
    ) -> None:
        self.socket, self._admit, self._failed = listening, admit, failed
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
        for _ in range(_AT_ONCE):
            try:
                connection, address = self.socket.accept()
            except (BlockingIOError, ConnectionAbortedError):
                return
            except OSError as exc:
                self._failed(exc)
                self.pause(EXHAUSTED_SECONDS)
                return
            connection.setblocking(False)
            self._admit(connection, address)
            if self._paused is not None:
                return
