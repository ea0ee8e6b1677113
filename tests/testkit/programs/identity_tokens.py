"""A platform on loopback whose machines get identity tokens of a real OpenBao.

Like the metadata service of a cloud, the platform knows each machine by the way it calls. So a machine stores no secret.
"""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.request import Request, urlopen

from tests.testkit.processes.cluster import LOOPBACK
from tests.testkit.programs.openbao import Server, unique


@dataclass
class Platform:
    server: Server
    role: str = field(default_factory=lambda: unique("machines"))
    tokens: dict[str, str] = field(default_factory=dict)  # of OpenBao, by the address of a machine
    url: str = ""

    def set_up(self) -> None:
        ask, template = self.server.ask, '{"service": {{identity.entity.metadata.service}}}'
        ask("POST", f"identity/oidc/key/{self.role}", {"allowed_client_ids": ["*"]})
        ask(
            "POST",
            f"identity/oidc/role/{self.role}",
            {"key": self.role, "client_id": "caserver", "ttl": "5m", "template": template},
        )
        ask(
            "PUT",
            f"sys/policies/acl/{self.role}",
            {"policy": f'path "identity/oidc/token/{self.role}" {{ capabilities = ["read"] }}'},
        )
        ask("POST", f"auth/token/roles/{self.role}", {"allowed_entity_aliases": ["*"], "allowed_policies": [self.role]})

    @property
    def config(self) -> dict[str, object]:
        """The configuration of an auth method for these JWTs."""
        with urlopen(f"{self.server.address}/v1/identity/oidc/.well-known/openid-configuration") as answer:  # noqa: S310
            found = json.load(answer)
        members = {"BoundAudiences": ["caserver"], "MachineClaim": "sub", "ClaimMappings": {"service": "service"}}
        return {"BoundIssuer": found["issuer"], "JWKSURL": found["jwks_uri"], **members}

    def launch(self, address: str, service: str) -> str:
        """Give the machine at an address an entity of its own, and return the ID of that entity."""
        created = self._call(
            "POST", f"auth/token/create/{self.role}", self.server.token, {"entity_alias": unique("machine")}
        )["auth"]
        self.server.ask("POST", f"identity/entity/id/{created['entity_id']}", {"metadata": {"service": service}})
        self.tokens[address] = created["client_token"]
        return created["entity_id"]

    def jwt(self, address: str) -> str:
        return self._call("GET", f"identity/oidc/token/{self.role}", self.tokens[address])["data"]["token"]

    def _call(self, method: str, path: str, token: str, body: object = None) -> dict:
        data = None if body is None else json.dumps(body).encode()
        request = Request(f"{self.server.address}/v1/{path}", data, {"X-Vault-Token": token}, method=method)  # noqa: S310
        with urlopen(request) as answer:  # noqa: S310 - the test's own server
            return json.load(answer)


@contextmanager
def platform_of(server: Server) -> Iterator[Platform]:
    """Serve the JWT of each launched machine at ``url``."""
    platform = Platform(server)
    platform.set_up()

    class Metadata(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            jwt = platform.jwt(self.client_address[0])
            self.send_response_only(200)
            self.end_headers()
            self.wfile.write(jwt.encode())

    with ThreadingHTTPServer((LOOPBACK, 0), Metadata) as metadata:
        platform.url = f"http://{LOOPBACK}:{metadata.server_port}/"
        threading.Thread(target=metadata.serve_forever, daemon=True).start()
        try:
            yield platform
        finally:
            metadata.shutdown()
