"""Small text pages over HTTP, for Prometheus and for probes."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from http import HTTPStatus
from ssl import SSLContext
from typing import Any

from aiohttp import web
from aiohttp.http import HttpProcessingError, RawRequestMessage

from caserver.common.net.listening import Limits, Listening
from caserver.common.net.web_server import WebServer

LIMITS = Limits(connections=50, per_client=0)  # no request stops the opening timer, so it limits the whole connection
_REQUEST_MAX = 8 << 10  # bytes
TEXT = {"Content-Type": "text/plain; version=0.0.4; charset=utf-8"}

Pages = Mapping[str, Callable[[], str | None]]  # path -> its text now; None: status 503
Reply = tuple[HTTPStatus, Mapping[str, str], bytes]  # with headers and body

_log = logging.getLogger("caserver.workload.http")
# aiohttp logs each malformed request, so any client could fill the log.
_log.addFilter(lambda record: not (record.exc_info and isinstance(record.exc_info[1], HttpProcessingError)))
_OPTIONS: dict[str, Any] = {"logger": _log, "access_log": None, "auto_decompress": False, "lingering_time": 0}


async def serve_pages(address: tuple[str, int], pages: Pages) -> Listening:
    """Serve pages until the listener is closed; OSError if the address cannot be used."""

    async def reply(_method: str, path: str) -> Reply:
        status, text = _page(pages, path)
        return status, TEXT, text.encode()

    return await serve_replies(address, reply)


async def serve_replies(
    address: tuple[str, int], reply: Callable[[str, str], Awaitable[Reply]], tls: SSLContext | None = None
) -> Listening:
    """Answer one request on each connection; ``reply`` gets method and path. OSError if the address cannot be used."""

    async def answer(request: web.BaseRequest) -> web.Response:
        status, headers, body = await reply(request.method, request.path)
        response = web.Response(status=status, body=body, headers={**headers, "Server": "caserver"})
        response.force_close()
        return response

    server = _Server(answer, address, limits=LIMITS, tls=tls, request_factory=_request)
    await server.listening.start()
    return server.listening


class _Connection(web.RequestHandler):
    """Limits the size of a request. aiohttp limits only each header, so clients could fill the memory."""

    received = 0

    def data_received(self, data: bytes) -> None:
        self.received += len(data)
        if self.received <= _REQUEST_MAX:
            super().data_received(data)
        elif self.transport is not None:
            self.transport.abort()


class _Server(WebServer):
    def __call__(self) -> _Connection:
        return _Connection(self, loop=asyncio.get_running_loop(), **_OPTIONS)


def _request(message: RawRequestMessage, payload: Any, protocol: Any, writer: Any, task: Any) -> web.BaseRequest:
    """Drop the host of an absolute URL: aiohttp fails with a traceback for an invalid one."""
    url = message.url.relative() if message.url.absolute else message.url
    return web.BaseRequest(message._replace(url=url), payload, protocol, writer, task, asyncio.get_running_loop())


def _page(pages: Pages, path: str) -> tuple[HTTPStatus, str]:
    if path not in pages:
        return HTTPStatus.NOT_FOUND, f"there are: {', '.join(pages)}\n"
    text = pages[path]()
    return (HTTPStatus.SERVICE_UNAVAILABLE, "not ready\n") if text is None else (HTTPStatus.OK, text)
