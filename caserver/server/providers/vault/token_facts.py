"""The limits and the source of a Vault token. Both decide the advice for operators."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from msgspec import Struct

from caserver.remedies import Remedy, outside, run
from caserver.server.providers.vault.endpoint import VaultServer

_CREATE_PATH = "auth/token/create"


class TokenFacts(Struct, frozen=True):
    """Properties that a token keeps for life."""

    has_use_limit: bool = False  # each request takes one of its uses
    has_parent: bool = False
    lacks_period: bool = False  # so renewals end at the maximum TTL of Vault
    explicit_max_ttl: int = 0  # seconds
    is_from_login: bool = True  # otherwise somebody has run `vault token create`
    namespace: str = ""

    @classmethod
    def read(cls, data: Mapping[str, Any]) -> TokenFacts:
        """Read the answer to a lookup or to a login."""
        path = str(data.get("path"))
        maximum = data.get("explicit_max_ttl")
        return cls(
            has_use_limit=bool(data.get("num_uses")),  # -1 after the last use
            has_parent=data.get("orphan") is False,
            # A lookup may hide the period that a role gives.
            lacks_period=path in {_CREATE_PATH, f"{_CREATE_PATH}-orphan"} and not data.get("period"),
            explicit_max_ttl=maximum if isinstance(maximum, int) else 0,
            is_from_login=not path.startswith(_CREATE_PATH),
            namespace=str(data.get("namespace_path") or "").strip("/"),
        )


class TokenSource(Struct, frozen=True):
    """The setting that provides the token."""

    key: str
    name: str  # of the token, in messages
    remedy: Remedy  # how to replace the token
    is_shared: bool = False  # all servers use the same token

    @classmethod
    def of(cls, endpoint: VaultServer, *, from_environment: bool) -> TokenSource:
        """Describe the source of an endpoint's token."""
        if endpoint.login is not None:
            name = f"the Vault token of the login at auth/{endpoint.login.mount_path}"
            return cls(
                "AuthMethod",
                name,
                outside(f"check the role of AuthMethod at auth/{endpoint.login.mount_path} in Vault"),
            )
        if endpoint.token_file is not None:
            name = f"the Vault token in TokenFile {endpoint.token_file}"
            return cls("TokenFile", name, outside(f"write a new token of Vault into {endpoint.token_file}"))
        if from_environment:
            remedy = outside("restart the server with a new token of Vault in VAULT_TOKEN")
            return cls("VAULT_TOKEN", "the Vault token in VAULT_TOKEN", remedy)
        remedy = outside("save a new token of Vault in the file vault.token").then(run("config set Token=@vault.token"))
        return cls("Token", "the Vault token", remedy, is_shared=True)

    def lasting_remedy(self) -> Remedy:
        """Return how to replace this token by one without limits."""
        if self.key == "AuthMethod":
            return outside(
                "set token_num_uses=0 in the role of AuthMethod in Vault; it applies from the next login or restart"
            )
        # The text can reach a client without a token, so it names no policy.
        create = "`vault token create -orphan -period=72h` and the flag -policy, which must name only the policy for caserver"
        return outside(f"create a token that lasts in the namespace of the present one, with {create}").then(
            self.remedy
        )
