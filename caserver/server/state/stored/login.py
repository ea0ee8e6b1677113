"""Auth methods, binding rules and hosts: who gets a token without a stored secret.

Their shapes are also those of the HTTP API, with Consul's names.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from msgspec import UNSET, UnsetType

from caserver.server.state.stored.value import Value

HOST_METHOD = "(host)"  # in the place of the auth method in tokens of hosts; no auth method can have this name

_NAMES = {
    "bound_audiences": "BoundAudiences",
    "bound_issuer": "BoundIssuer",
    "claim_mappings": "ClaimMappings",
    "clock_skew_leeway": "ClockSkewLeeway",
    "expiration_leeway": "ExpirationLeeway",
    "jwks": "JWKS",
    "jwks_ca_cert": "JWKSCACert",
    "jwks_url": "JWKSURL",
    "jwt_supported_algs": "JWTSupportedAlgs",
    "jwt_validation_pub_keys": "JWTValidationPubKeys",
    "list_claim_mappings": "ListClaimMappings",
    "not_before_leeway": "NotBeforeLeeway",
}


class JWTConfig(Value, frozen=True, omit_defaults=True, rename=_NAMES):
    """Configuration of an auth method: conditions for its JWTs, and names for their claims."""

    bound_audiences: tuple[str, ...] = ()
    bound_issuer: str = ""
    claim_mappings: Mapping[str, str] = {}  # claim, or path such as ``/kubernetes.io/namespace`` -> name
    clock_skew_leeway: int = 0  # nanoseconds; 0: the default; below 0: none
    expiration_leeway: int = 0
    jwks: Mapping[str, Any] = {}  # a JWK set
    jwks_ca_cert: str = ""  # PEM; of the server that publishes the keys
    jwks_url: str = ""
    jwt_supported_algs: tuple[str, ...] = ()  # empty: all that fit the keys
    jwt_validation_pub_keys: tuple[str, ...] = ()  # PEM
    list_claim_mappings: Mapping[str, str] = {}
    not_before_leeway: int = 0


class AuthMethod(Value, frozen=True):
    """An issuer of JWTs whose holders may log in."""

    name: str
    display_name: str
    description: str
    token_lifetime: int  # seconds
    locality: str  # "local", "global", or empty for "local"
    config: JWTConfig
    create_index: int = 0
    modify_index: int = 0


class BindingRule(Value, frozen=True):
    """The service of the tokens for some JWTs of an auth method."""

    id: str  # UUID
    description: str
    auth_method: str
    selector: str
    bind_name: str  # name of the service; may contain ``${value.NAME}``
    create_index: int = 0
    modify_index: int = 0


class Contact(Value, frozen=True, array_like=True, gc=False):
    """The proofs that one machine has sent for a host. Only the address is not the machine's own claim."""

    address: str
    label: str  # its host name; like the next three, empty for agents of former releases
    release: str
    disk: str  # stays after a restart; differs for a copy of the key in another directory or system
    boot: str  # changes at each start of the system
    first_at: int
    at: int  # of the latest proof


class Claim(Value, frozen=True, array_like=True, order=True, gc=False):
    """A DNS name or IP address that an operator has granted for the leaves of a service."""

    service: str
    name: str
    shared: bool = False  # it was allowed to have other owners


class Host(Value, frozen=True, gc=False):  # gc: as for ``LeafBatch``
    """A host that may get tokens for its services, or may join with its join token until then."""

    id: str  # UUID
    description: str
    services: tuple[str, ...]
    credential: bytes  # HMAC-SHA-256 of the join token; after joining SHA-256 of the host's public key
    created_at: int
    expires_at: int | None  # of the join token; None: the host has joined
    proved_at: int = 0  # time of the latest accepted proof; the next one must be later
    create_index: int = 0
    modify_index: int = 0
    name: str | UnsetType = UNSET  # given by an operator; level 3, as are the following
    uses: int | UnsetType = UNSET  # hosts that a join token for several can still admit
    joined_with: str | UnsetType = UNSET  # ID of such a join token
    follows: tuple[bytes, int] | UnsetType = UNSET  # credential and last proof of the host that its machine was before
    contacts: tuple[Contact, ...] | UnsetType = UNSET  # the latest first
    claims: tuple[Claim, ...] | UnsetType = UNSET  # only for leaves whose key the host has made

    def __repr__(self) -> str:  # without the hash of the secret
        return f"Host({self.id!r}, services={self.services!r}, expires_at={self.expires_at!r})"
