"""The sockets of the agent: opened as the settings say, and again after something has removed them.

A file beside each socket notes what its clients use. So the next agent does not take the socket for unused until they return.
"""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
import structlog

from caserver.common.awaiting import wait_at_most, within
from caserver.common.environment import Clock, Workers
from caserver.common.file_remedies import make_directory
from caserver.common.files import make_room, read_regular, replacing
from caserver.common.net.unix_socket import Inode, UnixSocket
from caserver.host.workload.attestation import ServedSocket, Source, of_everyone, of_users
from caserver.host.workload.delivery import CHECK
from caserver.host.workload.files import opened
from caserver.host.workload.settings import Settings
from caserver.host.workload.streams import Streams, Subscription

if TYPE_CHECKING:
    from caserver.host.workload.grpc_server import Server
    from caserver.host.workload.jwt_cache import Tokens

_NOTED_WITHIN = 2.0  # seconds; a disk that hangs must not keep the agent from ending

_Key = tuple[UnixSocket, str]  # a socket and its service; no service for the shared socket

_log = structlog.get_logger("caserver.workload")


class Sockets:
    """The shared socket, and those of single services."""

    def __init__(
        self,
        source: Source,
        tokens: Callable[[], Tokens],
        on_change: Callable[[], object],
        *,
        clock: Clock,
        workers: Workers,
    ) -> None:
        self._source, self._tokens, self._on_change = source, tokens, on_change
        self._clock, self._workers = clock, workers
        self.streams = Streams(on_change, clock)
        self.owners: dict[str, int] = {}  # of the services at the shared socket; changed in place
        self._wanted: dict[_Key, ServedSocket] = {}
        self._servers: dict[_Key, Server] = {}
        self._inodes: dict[_Key, Inode | None] = {}
        self._errors: dict[_Key, str] = {}
        self._noted: dict[_Key, set[Subscription]] = {}
        self._configured = asyncio.Event()

    def has_failed(self, service: str) -> bool:
        """Return whether a socket of a service cannot be opened."""
        return any(name == service if name else service in self.owners for _, name in self._errors)

    async def serve(self, settings: Settings | None) -> None:
        """Open and close sockets; those that stay keep their connections. OSError if one cannot be opened."""
        self._wanted = dict(self._of(settings)) if settings else {}
        self._errors = {key: each for key, each in self._errors.items() if key in self._wanted}
        self._configured.set()
        for key in self._servers.keys() - self._wanted.keys():
            await self._note(key)
            del self._inodes[key]
            await self._servers.pop(key).close()
        self._noted = {key: each for key, each in self._noted.items() if key in self._wanted}
        for key in self._wanted.keys() - self._noted.keys():
            self._noted[key] = await self._workers.run(_read_note, key[0].path)
            self.streams.expect(self._own(key, self._noted[key]))
        failures = [await self._open(key) for key in self._wanted if key not in self._servers]
        if failure := next(filter(None, failures), None):
            raise failure

    async def run(self) -> None:
        """Open the sockets that are missing, until cancelled."""
        while True:
            self._configured.clear()
            for key in [*self._wanted]:
                known = self._inodes.get(key)
                found = await self._workers.run(_inode, key[0].path)
                if key in self._wanted and known == self._inodes.get(key) and (found is None or found != known):
                    await self._repair(key)
                await self._note(key)
            changed = self._configured.wait()
            await (wait_at_most(self._clock, CHECK, changed) if self._wanted else changed)

    def _of(self, settings: Settings) -> Iterator[tuple[_Key, ServedSocket]]:
        if settings.socket is not None:
            where = UnixSocket(settings.socket, 0o666)  # everybody may ask; the user decides about the answer
            yield (where, ""), ServedSocket(where, of_users(self.owners), self.streams)
        for each in settings.workloads:
            if (own := each.own_socket) is not None:
                yield (own, each.service), ServedSocket(own, of_everyone(each.service), self.streams)

    def _own(self, key: _Key, uses: set[Subscription]) -> set[Subscription]:
        return {each for each in uses if (each[0] == key[1] if key[1] else each[0] in self.owners)}

    async def _note(self, key: _Key) -> None:
        uses = self._own(key, self.streams.uses())
        if uses != self._noted.get(key, uses):
            with suppress(OSError):  # the next look tries again; TimeoutError is one, too
                await within(self._clock, _NOTED_WITHIN, self._workers.run(_write_note, key[0].path, uses))
                self._noted[key] = uses

    async def _repair(self, key: _Key) -> None:
        before = self._errors.get(key)
        if (failure := await self._open(key)) is None:
            _log.warning("socket opened again", socket=str(key[0]))
        elif str(failure) != before:
            _log.error("cannot open the socket", socket=str(key[0]), error=str(failure))

    async def _open(self, key: _Key) -> OSError | None:
        # Imported here because it loads slowly, and files need no sockets.
        from caserver.host.workload.grpc_server import serve  # noqa: PLC0415

        path = key[0].path
        try:
            if (server := self._servers.get(key)) is None:
                make_directory(path.parent)
                self._servers[key] = await serve(self._source, self._wanted[key], self._tokens())
            else:
                self._inodes[key] = None
                server.listening.close()  # its connections stay
                with opened(path.parent):  # a service may have replaced its directory by a link
                    await server.listening.start()
        except OSError as exc:
            in_use = f"{exc.strerror}: another process listens at {path}; stop it, or give each agent its own socket"
            failure = OSError(exc.errno, in_use) if exc.errno == errno.EADDRINUSE else exc
            self._errors[key] = str(failure)
            return failure
        finally:
            self._on_change()
        self._inodes[key] = _inode(path)
        self._errors.pop(key, None)
        return None


def _note_of(socket: Path) -> Path:
    return socket.with_name(f".{socket.name}.clients")


def _read_note(socket: Path) -> set[Subscription]:
    try:
        return msgspec.json.decode(read_regular(_note_of(socket), own=True), type=set[Subscription])
    except OSError, ValueError:
        return set()


def _write_note(socket: Path, uses: set[Subscription]) -> None:
    with opened(socket.parent) as directory:  # a service may have replaced its directory by a link
        note = Path(f"/proc/self/fd/{directory}", _note_of(socket).name)
        make_room(note, lambda data: data.startswith(b'[["'))
        if not uses:
            note.unlink(missing_ok=True)
            return
        with replacing(note) as file:
            file.write(msgspec.json.encode(sorted(uses)))


def _inode(path: Path) -> Inode | None:
    try:
        found = path.lstat()
    except OSError:
        return None
    return found.st_dev, found.st_ino
