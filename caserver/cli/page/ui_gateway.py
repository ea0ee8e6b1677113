"""The local port of ``caserver ui``: it serves the page, and forwards the requests of the page with the user's token.

Every user of the machine can connect to a loopback port, and every web page can make the browser send requests to it. Neither
may gain the rights of the token. Each rule prevents one way to them:

* **The token stays in this process.** The browser gets a random session secret, which is worthless at the servers and after the
  command has ended. The files of the page hold no secret, so anybody may read them.
* **A link works once, for five minutes.** A link stays in the terminal and in the history of the browser. Its code follows
  ``#``, so no request line has it. The page exchanges the code for the session secret. ``ui_session`` keeps the link out of the
  process list.
* **There is no cookie.** A browser sends a cookie to every port of a host, so also to another user's listener. The page keeps
  the secret in ``sessionStorage``, which belongs to one port and one tab, and sends it in a header.
* **``Host`` must be exactly this address and port.** After DNS rebinding, a foreign page has our address under its own name.
* **Requests of other origins are refused**, even with the secret. No answer has a CORS header, so a browser does not even send
  a foreign request with our header. Other pages can neither frame the page nor keep a handle of its window.
* **Only the routes and parameters of the page are forwarded**, and none of the browser's headers but ``Idempotency-Key``. So a
  session cannot get a leaf, a snapshot or a token. It can change the configuration of the CA if the token can.
* **Another user can take the port after the command has ended**, or after an SSH tunnel has. That listener would get whatever an
  open page sends, such as the secrets in a new configuration. So the page keeps one request open, and stops for good when that
  request ends. It never asks for a token.
* **The kernel chooses the port, and no flag can fix it.** A browser keeps service workers and cached scripts for each port. With a
  known port, an earlier listener could leave a script that reads the next link.
* **Requests are bounded** in size and number. Without the secret, no body is read and no server is called. Another user can still
  slow the page down with many connections.

Root, and other programs of the same user, are out of scope: they can read the token file.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from contextvars import copy_context
from functools import partial
from hmac import compare_digest
from http import HTTPStatus

from aiohttp import web
from aiohttp.typedefs import Handler

from caserver.cli.frame.flags import CommandFailed
from caserver.client import Client, ClientError, UnexpectedResponse
from caserver.common.environment import Clock, Entropy
from caserver.common.net import error_headers
from caserver.common.workers import DetachedWorkers
from caserver.errors import ErrorCode
from caserver.server.api.page_files import HEADERS, INDEX, page_files

ADDRESS = "127.0.0.1"  # not "localhost": a browser may try ::1 first, where another user can listen on the same port
LINK_LIFETIME = 300  # seconds
BODY_MAX = 512 << 10  # bytes
FORWARDED_MAX = 32  # requests at a time; a browser opens six connections, but a reload abandons its blocking query
SECRET_HEADER = "X-Caserver-Session"  # noqa: S105 - the name of the header
CHECKS = "/v1/operator/checks"
# Method and path -> the parameters that the page sends.
ROUTES = {
    ("GET", "/v1/status/ready"): (),
    ("GET", "/v1/operator/autopilot/health"): ("stale",),
    ("GET", CHECKS): (),
    ("GET", "/v1/operator/upgrade"): ("stale",),
    ("GET", "/v1/operator/audit"): ("limit",),
    ("GET", "/v1/acl/hosts/status"): ("stale", "search"),
    ("GET", "/v1/connect/ca/status"): ("stale", "index", "wait"),
    ("GET", "/v1/connect/ca/roots"): ("stale",),
    ("GET", "/v1/connect/ca/forecast"): ("stale",),
    ("GET", "/v1/connect/ca/leaves"): ("stale", "search", "root", "offset", "limit"),
    ("GET", "/v1/connect/ca/holders"): ("stale",),
    ("GET", "/v1/connect/ca/revocation"): (),
    ("GET", "/v1/connect/ca/partners"): ("stale",),
    ("GET", "/v1/connect/ca/jwt-issuer"): ("stale",),
    ("GET", "/v1/connect/ca/configuration"): ("stale",),
    ("PUT", "/v1/connect/ca/configuration"): (),
    ("PUT", "/v1/connect/ca/plan"): (),
}
_ANSWER_HEADERS = ("Content-Type", "Date", "X-Consul-Index")
_OWN_HEADERS = {
    **HEADERS,
    "Cache-Control": "no-store",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
}
_SECRET_BYTES = 20
_KEY_MAX = 64  # characters of an Idempotency-Key
_BEAT = 15.0  # seconds between two bytes of the open request; writing shows that its page has gone


class Gateway:
    """Serves the page on one port, for the browsers that have opened a link."""

    def __init__(
        self,
        reader: Client,
        writer: Client,
        clock: Clock,
        entropy: Entropy,
        on_open: Callable[[], object],
        *,
        verdict: Callable[[], object],
    ) -> None:
        """Several threads call ``reader`` for GET, and ``writer`` for PUT. ``on_open`` is called when a browser has used the link.

        ``verdict`` stands in for ``CHECKS`` if a server lacks that route. It returns JSON values, or raises CommandFailed.
        One thread at a time calls it.
        """
        self._verdict = verdict
        self._checking = asyncio.Lock()
        self._reader, self._writer = reader, writer
        self._clock, self._entropy, self._on_open = clock, entropy, on_open
        self._files = page_files(is_local=True)
        self._code, self._code_ends = "", 0.0
        self._secrets: list[str] = []
        self._forwarded = 0
        self.port = 0

    @asynccontextmanager
    async def listening(self) -> AsyncIterator[None]:
        """Listen on a free port of loopback; OSError if there is none."""
        app = web.Application(middlewares=[self._check_host], client_max_size=BODY_MAX)
        app.on_response_prepare.append(_add_headers)
        app.router.add_get("/ui/{name:[^/]*}", self._file)
        app.router.add_post("/session", self._open_session)
        app.router.add_get("/session", partial(self._in_session, self._stay_open), allow_head=False)
        for method, path in ROUTES:
            app.router.add_route(method, path, partial(self._in_session, self._forward))
        runner = web.AppRunner(app, access_log=None, shutdown_timeout=0.1, keepalive_timeout=60, auto_decompress=False)
        await runner.setup()
        try:
            listener = socket.create_server((ADDRESS, 0))
            self.port = listener.getsockname()[1]
            await web.SockSite(runner, listener).start()
            yield
        finally:
            await runner.cleanup()

    def new_link(self) -> str:
        """Return a link that opens one session. The former link no longer works."""
        self._code, self._code_ends = self._random(), self._clock.monotonic() + LINK_LIFETIME
        return f"http://{ADDRESS}:{self.port}/ui/#link={self._code}"

    def _random(self) -> str:
        return self._entropy.bytes(_SECRET_BYTES).hex()

    @web.middleware
    async def _check_host(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        if request.headers.get("Host") != f"{ADDRESS}:{self.port}":
            raise web.HTTPMisdirectedRequest(
                text=f"open the link as `caserver ui` has printed it, with {ADDRESS}:{self.port}"
            )
        return await handler(request)

    def _presented(self, request: web.Request) -> bytes:
        """Return the code or secret of a request, unless a browser has sent the request for another origin."""
        own, headers = f"http://{ADDRESS}:{self.port}", request.headers
        if headers.get("Sec-Fetch-Site", "same-origin") != "same-origin" or headers.get("Origin", own) != own:
            raise web.HTTPForbidden(text="only the page of `caserver ui` may send requests to this port")
        return headers.get(SECRET_HEADER, "").encode("ascii", "replace")

    async def _file(self, request: web.Request) -> web.Response:
        if (file := self._files.get(request.match_info["name"] or INDEX)) is None:
            raise web.HTTPNotFound(text="the page has no such file")
        return web.Response(body=file.data, headers={"Content-Type": file.content_type})

    async def _open_session(self, request: web.Request) -> web.Response:
        """Exchange the code of the link for a secret. A wrong code changes nothing, so nobody can spoil the link."""
        is_right = compare_digest(self._presented(request), self._code.encode())
        if not (self._code and is_right and self._clock.monotonic() < self._code_ends):
            raise web.HTTPUnauthorized(text="this link was used, or has expired; press Enter in `caserver ui`")
        self._code = ""
        self._secrets.append(secret := self._random())
        self._on_open()
        return web.Response(text=secret)

    async def _in_session(
        self, handler: Callable[[web.Request], Awaitable[web.StreamResponse]], request: web.Request
    ) -> web.StreamResponse:
        given = self._presented(request)
        if not any(compare_digest(given, each.encode()) for each in self._secrets):
            raise web.HTTPUnauthorized(text="this request has no session; open the link of `caserver ui`")
        return await handler(request)

    async def _stay_open(self, request: web.Request) -> web.StreamResponse:
        """Answer without an end, so that the page notices at once when this process no longer has the port."""
        response = web.StreamResponse()
        with suppress(ConnectionError):
            await response.prepare(request)
            while True:
                await response.write(b"\n")
                await self._clock.sleep(_BEAT)
        return response

    @contextmanager
    def _counted(self) -> Iterator[None]:
        if self._forwarded >= FORWARDED_MAX:
            raise web.HTTPServiceUnavailable(text="too many requests wait for the servers; try again later")
        self._forwarded += 1
        try:
            yield
        finally:
            self._forwarded -= 1

    async def _check(self) -> web.Response:
        try:
            with self._counted():
                async with self._checking:  # the context has the style of the command
                    return web.json_response(await DetachedWorkers().run(copy_context().run, self._verdict))
        except CommandFailed as exc:
            return web.Response(status=HTTPStatus.BAD_GATEWAY, text=str(exc))

    async def _forward(self, request: web.Request) -> web.Response:
        method, path, key = request.method, request.path, request.headers.get("Idempotency-Key", "")
        if not set(request.query) <= set(ROUTES[method, path]):
            raise web.HTTPBadRequest(text=f"{path} takes only the parameters that the page sends")
        if len(key) > _KEY_MAX or not (key.isascii() and key.isprintable()):
            raise web.HTTPBadRequest(text=f"Idempotency-Key must be printable ASCII of at most {_KEY_MAX} characters")
        try:
            with self._counted():
                client, body = (self._reader, None) if method == "GET" else (self._writer, await request.read())
                call = partial(client.call, method, path, query=dict(request.query), body=body, idempotency_key=key)
                answer = await DetachedWorkers().run(call)
        except UnexpectedResponse as exc:
            if path == CHECKS and exc.status == HTTPStatus.NOT_FOUND:
                return await self._check()
            # Health and readiness have a document with their bad news.
            kind = "application/json" if exc.code is ErrorCode.UNHEALTHY else "text/plain"
            headers = error_headers.encode(exc.code, exc.values)  # so the page gets codes from older servers, too
            return web.Response(status=exc.status, text=exc.text, content_type=kind, headers=headers)
        except ClientError as exc:
            return web.Response(status=HTTPStatus.BAD_GATEWAY, text=str(exc))
        headers = {name: answer.headers[name] for name in _ANSWER_HEADERS if name in answer.headers}
        return web.Response(body=answer.body, headers=headers)


async def _add_headers(_request: web.Request, response: web.StreamResponse) -> None:
    response.headers.update(_OWN_HEADERS)
