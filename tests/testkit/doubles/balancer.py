"""An HTTP balancer in front of one server on loopback. It can answer by itself, as a balancer without a server does."""

from __future__ import annotations

import http.client
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

Answer = tuple[int, dict[str, str], bytes]  # status, headers and body
HANG_UP: Answer = 0, {}, b""  # as a balancer of TCP does
NO_SERVER: Answer = (
    503,
    {"Content-Type": "text/html"},
    b"<html><body><h1>503 Service Unavailable</h1>\nNo server is available to handle this request.\n</body></html>\n",
)  # the page of HAProxy


class Balancer(ThreadingHTTPServer):
    def __init__(self, port: int) -> None:
        super().__init__(("127.0.0.1", 0), _Forward)
        self.port = port
        self.tokens: set[str] = set()  # of Vault, from all requests
        self.own_answer: Callable[[str], Answer | None] = lambda _: None  # by path; None forwards the request

    @property
    def address(self) -> str:
        return f"http://127.0.0.1:{self.server_address[1]}"

    def forward_all(self) -> None:
        self.own_answer = lambda _: None


class _Forward(BaseHTTPRequestHandler):
    server: Balancer

    def _answer(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.tokens.add(self.headers.get("X-Vault-Token", ""))
        status, headers, answer = self.server.own_answer(self.path) or self._forwarded(body)
        if not status:
            return
        self.send_response(status)
        for name, value in (headers | {"Content-Length": str(len(answer))}).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(answer)

    def _forwarded(self, body: bytes) -> Answer:
        with closing(http.client.HTTPConnection("127.0.0.1", self.server.port)) as connection:
            connection.request(self.command, self.path, body, dict(self.headers))
            response = connection.getresponse()
            return response.status, {"Content-Type": response.getheader("Content-Type", "")}, response.read()

    do_GET = do_PUT = do_POST = do_DELETE = do_LIST = _answer  # noqa: N815 - http.server looks for these names

    def log_message(self, format: str, *args: object) -> None:  # noqa: A002 - the base class names it so
        pass


@contextmanager
def balancer(port: int) -> Iterator[Balancer]:
    with Balancer(port) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()
