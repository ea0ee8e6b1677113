"""aiohttp behind a listener with limits. aiohttp loads slowly, so import this module only where it is used."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from ssl import SSLContext
from typing import Any

from aiohttp import web

from caserver.common.net.listening import Address, Limits, Listening

Handler = Callable[[web.BaseRequest], Awaitable[web.StreamResponse]]


class WebServer(web.Server):
    """HTTP server without an access log; start and close it through ``listening``. ``options`` go to aiohttp."""

    def __init__(
        self, handler: Handler, address: Address, *, limits: Limits, tls: SSLContext | None, **options: Any
    ) -> None:
        super().__init__(handler, auto_decompress=False, access_log=None, **options)
        self.listening = Listening(address, connection=self, limits=limits, tls=tls)

    def connection_lost(self, handler: web.RequestHandler, exc: BaseException | None = None) -> None:
        """Tell the listener that a connection ended (aiohttp calls this)."""
        super().connection_lost(handler, exc)
        self.listening.left(handler)
