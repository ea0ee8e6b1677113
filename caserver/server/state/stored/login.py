"""Auth methods, binding rules and hosts: who gets a token without a stored secret.

Their shapes are also those of the HTTP API, with Consul's names.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from typing import Any

from msgspec import UNSET, UnsetType
from msgspec.json import encode

from caserver.server.state.stored.value import Value

HOST_METHOD = "(host)"  # in the place of the auth method in tokens of hosts; no auth method can have this name
SUBJECT_CLAIM = "sub"
TOKEN_LIFETIME = 3600  # seconds; of the token of a host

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
    "machine_claim": "MachineClaim",
    "not_before_leeway": "NotBeforeLeeway",
}


def parts_of(path: str) -> list[str]:
    """Return the names on the way to a claim, which is given by its name or by a path such as ``/a/b``."""
    if not path.startswith("/"):
        return [path]
    return [each.replace("~1", "/").replace("~0", "~") for each in path.split("/")[1:]]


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
    machine_claim: str | UnsetType = UNSET  # claim or path that names one machine, which may then join; level 4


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


class Principal(Value, frozen=True, array_like=True, order=True, gc=False):
    """A machine or subject as its platform names it: the JWTs of one issuer with one value of a claim.

    It names no auth method. So it stays the same at a second method for that issuer, and after a method was replaced.
    """

    issuer: str
    claim: str
    value: str

    @property
    def id(self) -> str:
        """The name in the API; a value may be long, and have any character."""
        return hashlib.sha256(encode(self)).hexdigest()[:32]


class Bar(Value, frozen=True, gc=False):
    """The refusal of a principal's JWTs. After a readmission, it still refuses the earlier JWTs, which a thief may have."""

    name: str  # of the host that the machine was; empty for the subject of a login
    at: int
    readmitted_at: int | None = None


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
    # Credential and last proof of the host that its machine was before. If a restore has lost that host: the time of the join.
    follows: tuple[bytes, int] | UnsetType = UNSET
    contacts: tuple[Contact, ...] | UnsetType = UNSET  # the latest first
    claims: tuple[Claim, ...] | UnsetType = UNSET  # only for leaves whose key the host has made
    principal: Principal | UnsetType = UNSET  # the machine, if it has joined with a JWT; level 4, as is the next one
    kept_until: int | UnsetType = UNSET  # the machine has shut down, and the host ends then unless it returns
    ephemeral_until: int | UnsetType = UNSET  # the host ends then, with its last leaf, unless it logs in again; level 5

    @property
    def is_ephemeral(self) -> bool:
        """Whether the machine has said that it may vanish for good."""
        return self.ephemeral_until is not UNSET

    @property
    def is_present(self) -> bool:
        """Whether the host has joined, and has not said that it shuts down."""
        return self.expires_at is None and self.kept_until is UNSET

    @property
    def ends_at(self) -> int | None:
        """The instant from which the state drops the host or join token."""
        return self.kept_until or self.ephemeral_until or self.expires_at

    def __repr__(self) -> str:  # without the hash of the secret
        return f"Host({self.id!r}, services={self.services!r}, expires_at={self.expires_at!r})"
