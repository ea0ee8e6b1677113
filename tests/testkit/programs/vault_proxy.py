"""A proxy in front of a Vault server."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from tests.testkit.processes.cluster import LOOPBACK
from tests.testkit.programs.openbao import Server


@contextmanager
def proxy(server: Server, rule: Callable[[str, bytes], bytes | int]) -> Iterator[str]:
    """Yield its address. ``rule`` gets path and body; it returns the body for Vault, or a status to answer with."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            body = rule(self.path, self.rfile.read(int(self.headers.get("Content-Length", 0))))
            if isinstance(body, int):
                self.send_error(body)
                return
            with closing(HTTPConnection(LOOPBACK, server.port)) as vault:
                vault.request(self.command, self.path, body, {"X-Vault-Token": self.headers.get("X-Vault-Token", "")})
                answer = vault.getresponse()
                self.send_response(answer.status)
                self.send_header("Content-Type", answer.getheader("Content-Type", ""))
                self.end_headers()
                self.wfile.write(answer.read())

        def do_POST(self) -> None:
            self.do_GET()

    with ThreadingHTTPServer((LOOPBACK, 0), Handler) as listener:
        threading.Thread(target=listener.serve_forever, kwargs={"poll_interval": 0.02}, daemon=True).start()
        try:
            yield f"http://{LOOPBACK}:{listener.server_port}"
        finally:
            listener.shutdown()
