"""An HTTP server with scripted answers that records its requests, for tests of the client and the CLI."""

from __future__ import annotations

import ssl
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, HTTPServer


@dataclass(frozen=True, slots=True)
class Asked:
    """One received request."""

    method: str
    target: str
    headers: dict[str, str]
    body: str


@dataclass(slots=True)
class Scripted:
    """The next answers, and the received requests."""

    port: int = 0
    status: int = 200
    body: str = "{}"
    asked: list[Asked] = field(default_factory=list)
    headers: dict[str, str] = field(default_factory=dict)  # of every answer
    computed: dict[str, Callable[[Asked], tuple[str | bytes, int]]] = field(default_factory=dict)  # answers by path

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    first: list[tuple[str, int]] = field(default_factory=list)  # body and status of earlier answers

    def answers(self, body: str, status: int = 200) -> None:
        self.body, self.status = body, status

    def answers_in_turn(self, *bodies: str, status: int = 200) -> None:
        """Answer the next requests with ``bodies``, then continue as before."""
        self.first.extend((each, status) for each in bodies)

    def next_answer(self) -> tuple[str, int]:
        return self.first.pop(0) if self.first else (self.body, self.status)


@contextmanager
def scripted_server(tls: ssl.SSLContext | None = None) -> Iterator[Scripted]:
    script = Scripted()

    class Handler(BaseHTTPRequestHandler):
        def _answer(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
            script.asked.append(asked := Asked(self.command, self.path, dict(self.headers), body))
            compute = script.computed.get(self.path.partition("?")[0])
            body, status = compute(asked) if compute else script.next_answer()
            answer = body if isinstance(body, bytes) else body.encode()
            self.send_response(status)
            self.send_header("Content-Length", str(len(answer)))
            self.send_header("X-Consul-Index", "7")
            for name, value in script.headers.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(answer)

        do_GET = do_PUT = do_POST = do_PATCH = do_DELETE = _answer  # noqa: N815 - http.server looks for these names

        def date_time_string(self, timestamp: float | None = None) -> str:
            return "Mon, 23 Nov 2026 12:00:00 GMT"

        def log_message(self, format: str, *args: object) -> None:  # noqa: A002 - the base class names it so
            pass

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        script.port = server.server_address[1]
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        try:
            yield script
        finally:
            server.shutdown()
            thread.join()
