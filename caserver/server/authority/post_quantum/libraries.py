"""The TLS libraries of all servers. Each server may become the leader, and must then prove the chains of a rotation."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from caserver.errors import CaserverError, InvalidConfig
from caserver.pki.post_quantum.library import TLSLibrary
from caserver.pki.post_quantum.parameters import library_remedy
from caserver.server.acl.permissions import Caller
from caserver.server.operations.post_quantum import LibraryRead, ReadLibrary
from caserver.server.operations.request import Request
from caserver.server.operations.table import Handlers
from caserver.server.replication.log import Log


class Libraries:
    """Asks the servers, and answers for this one."""

    def __init__(
        self, log: Log, *, own: Callable[[], TLSLibrary], ask: Callable[[str, Request[Any]], Awaitable[Any]]
    ) -> None:
        self._log, self._ask = log, ask
        self.own = own
        self.handlers: Handlers = {ReadLibrary: self._answer}

    async def of_servers(self) -> dict[str, TLSLibrary | None]:
        """Return the library of each server, sorted by name; None for a server that does not say."""
        leadership = self._log.leadership
        names = sorted(leadership.peers)
        found = dict(zip(names, await asyncio.gather(*map(self._asked, names)), strict=True))
        return dict(sorted({**found, leadership.node: self.own()}.items()))

    async def require_mldsa(self) -> None:
        """Raise InvalidConfig unless every server has shown that it can prove an ML-DSA chain."""
        problems = [
            f"{name} has {library.version}: {library_remedy(library.version)}"
            if library
            else f"{name} does not answer: start it, or remove it"
            for name, library in (await self.of_servers()).items()
            if not (library and library.has_mldsa)
        ]
        if problems:
            heading = "every server may become the leader, so each one must be able to prove an ML-DSA chain:"
            raise InvalidConfig("\n".join((heading, *problems)))

    async def _asked(self, name: str) -> TLSLibrary | None:
        if not self._log.leadership.peers.get(name):  # a request would only wait for its timeout
            return None
        try:
            answer: LibraryRead = await self._ask(name, ReadLibrary())
        except CaserverError:
            return None
        return answer.library

    async def _answer(self, _caller: Caller, _request: ReadLibrary) -> LibraryRead:
        return LibraryRead(self.own())
