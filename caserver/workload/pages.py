"""Small text pages over HTTP, for Prometheus and for probes."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from http import HTTPStatus

from aiohttp import web
from aiohttp.http import HttpProcessingError

from caserver.net.listening import Limits, Listening
from caserver.net.web_server import WebServer

_LIMITS = Limits(connections=50, per_client=0)  # no request stops the opening timer, so it limits the whole connection
_HEADERS_MAX = 32  # of one request, with up to 8 KiB each
_CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"

Pages = Mapping[str, Callable[[], str | None]]  # path -> its text now; None: status 503

_log = logging.getLogger("caserver.workload.http")
# aiohttp logs each malformed request, so any client could fill the log.
_log.addFilter(lambda record: not (record.exc_info and isinstance(record.exc_info[1], HttpProcessingError)))


async def serve_pages(address: tuple[str, int], pages: Pages) -> Listening:
    """Serve pages until the listener is closed; OSError if the address cannot be used."""

    async def answer(request: web.BaseRequest) -> web.Response:
        status, text = _page(pages, request.path)
        response = web.Response(status=status, body=text.encode(), headers={"Content-Type": _CONTENT_TYPE})
        response.force_close()
        return response

    server = WebServer(
        answer, address, limits=_LIMITS, tls=None, logger=_log, max_headers=_HEADERS_MAX, lingering_time=0
    )
    await server.listening.start()
    return server.listening


def _page(pages: Pages, path: str) -> tuple[HTTPStatus, str]:
    if path not in pages:
        return HTTPStatus.NOT_FOUND, f"there are: {', '.join(pages)}\n"
    text = pages[path]()
    return (HTTPStatus.SERVICE_UNAVAILABLE, "not ready\n") if text is None else (HTTPStatus.OK, text)
