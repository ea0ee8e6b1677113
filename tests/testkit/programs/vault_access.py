"""Policies, tokens and logins on a real Vault server."""

from __future__ import annotations

from typing import Any

from tests.testkit.programs.openbao import Server, unique
from tests.testkit.waiting import HANG_LIMIT

EVERYTHING = 'path "*" { capabilities = ["create", "read", "update", "delete", "list", "sudo"] }\n'


class Access:
    """A policy that allows everything at first, and the credentials that have it."""

    def __init__(self, server: Server) -> None:
        self.server = server
        self.name = unique("access")
        self.allow(EVERYTHING)

    def allow(self, policy: str) -> None:
        """Replace the text of the policy."""
        self.server.ask("PUT", f"sys/policies/acl/{self.name}", {"policy": policy})

    def token(self, **options: object) -> str:
        """Create a token like that of the manual, except for ``options``."""
        body = {"policies": [self.name], "no_parent": True, "period": "72h", **options}
        return str(self.server.call("POST", "auth/token/create", body)[1]["auth"]["client_token"])

    def wrapped_token(self) -> str:
        """Return a wrapping token that contains a new token."""
        headers = {"X-Vault-Token": self.server.token, "X-Vault-Wrap-TTL": "1h"}
        _, answer = self.server._exchange(
            "POST", "auth/token/create", {"policies": [self.name]}, headers, timeout=HANG_LIMIT
        )
        return str(answer["wrap_info"]["token"])

    def facts(self, token: str) -> Any:
        """Look up a token without using it."""
        return self.server.ask("POST", "auth/token/lookup", {"token": token})

    def approle(self, *, with_secret: bool = True, **options: object) -> dict[str, object]:
        """Create an AppRole, and return the setting ``AuthMethod`` for it."""
        role = f"auth/{self.name}/role/ca"
        body = {"token_policies": [self.name], "bind_secret_id": with_secret, "token_bound_cidrs": ["127.0.0.0/8"]}
        self.server.ask("POST", f"sys/auth/{self.name}", {"type": "approle"})
        self.server.ask("POST", role, {**body, **options})
        params = {"role_id": self.server.ask("GET", f"{role}/role-id")["role_id"]}
        if with_secret:
            params["secret_id"] = self.server.ask("POST", f"{role}/secret-id", {})["secret_id"]
        return {"Type": "approle", "MountPath": self.name, "Params": params}

    def logins(self) -> int:
        """Count the tokens that the server stores for the AppRole."""
        return len(self.server.ask("LIST", f"sys/leases/lookup/auth/{self.name}/login")["keys"])
