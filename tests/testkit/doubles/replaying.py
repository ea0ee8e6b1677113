"""A reverse proxy that records the answers of a server, and can then replay them with changes."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple

from tests.testkit.waiting import HANG_LIMIT

_OF_ONE_HOP = {"Connection", "Content-Length", "Transfer-Encoding"}


class Request(NamedTuple):
    method: str
    target: str
    token: str
    body: bytes


class Answer(NamedTuple):
    status: int
    headers: dict[str, str]
    body: bytes


class ReplayingProxy:
    """A replay never reaches the server, so a client gets the same IDs, times and progress as during the recording."""

    def __init__(self, server: str) -> None:
        self.url = ""
        self.requests: list[Request] = []  # since the recording or the replay has begun
        self.recorded: list[tuple[Request, Answer]] = []
        self.failing: dict[str, Answer] = {}  # the answer of a failing server at the address `url/NAME`, by name
        self._server = server
        self._change: Callable[[Answer], Answer] | None = None

    def record(self) -> None:
        self.requests = []
        self.recorded = []
        self._change = None

    def replay(self, change: Callable[[Answer], Answer]) -> None:
        self.requests = []
        self._change = change

    def answer(self, request: Request, headers: dict[str, str]) -> Answer:
        repetition = self.requests.count(request)
        self.requests.append(request)
        if self._change is None:
            answer = self.failing.get(request.target.split("/")[1]) or self._forward(request, headers)
            self.recorded.append((request, answer))
            return answer
        answers = [answer for asked, answer in self.recorded if asked == request]
        if repetition >= len(answers):
            return Answer(400, {}, b"this request was not recorded")  # a refusal ends a command that waits
        return self._change(answers[repetition])

    def _forward(self, request: Request, headers: dict[str, str]) -> Answer:
        with closing(HTTPConnection(self._server, timeout=HANG_LIMIT)) as connection:
            connection.request(request.method, request.target, request.body or None, headers)
            response = connection.getresponse()
            passed = {name: value for name, value in response.getheaders() if name not in _OF_ONE_HOP}
            return Answer(response.status, passed, response.read())


@contextmanager
def replaying_proxy(server: str) -> Iterator[ReplayingProxy]:
    """Run a proxy for the server at ``host:port``."""
    proxy = ReplayingProxy(server)

    class Handler(BaseHTTPRequestHandler):
        def _answer(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            request = Request(self.command, self.path, self.headers.get("X-Consul-Token", ""), body)
            answer = proxy.answer(request, dict(self.headers))
            self.send_response_only(answer.status)
            for name, value in answer.headers.items():
                self.send_header(name, value)
            self.send_header("Content-Length", str(len(answer.body)))
            self.end_headers()
            self.wfile.write(answer.body)

        do_GET = do_PUT = do_POST = do_PATCH = do_DELETE = _answer  # noqa: N815 - http.server looks for these names

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as listener:
        proxy.url = f"http://127.0.0.1:{listener.server_address[1]}"
        thread = threading.Thread(target=listener.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        try:
            yield proxy
        finally:
            listener.shutdown()
            thread.join()
