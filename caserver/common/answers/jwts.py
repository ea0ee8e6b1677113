"""Types of the documents in ``jwts``. ``scripts/manual`` writes this file; do not edit it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Literal, NotRequired, TypedDict

if TYPE_CHECKING:
    from caserver.common.answers import ca


class Discovery(TypedDict):
    """The metadata of OpenID Connect Discovery 3 that a verifier of tokens needs."""

    issuer: str
    jwks_uri: str
    id_token_signing_alg_values_supported: list[Literal["ES256", "RS256"]]
    authorization_endpoint: str
    response_types_supported: list[str]
    subject_types_supported: list[str]


class Issuer(TypedDict):
    """Settings and keys of JWT-SVIDs."""

    Enabled: bool
    URL: str
    TTL: str
    Algorithm: Literal["ES256", "RS256"]
    RotationPeriod: str
    Checksum: int
    Keys: list[IssuerKey]
    NextRotationAt: str | None
    Warnings: list[str]
    WarningCodes: list[ca.Coded]


class IssuerChange(TypedDict):
    """Turns JWT-SVIDs on; absent settings stay."""

    URL: NotRequired[str | None]
    TTL: NotRequired[str | None]
    Algorithm: NotRequired[Literal["ES256", "RS256"] | None]
    RotationPeriod: NotRequired[str | None]


class IssuerKey(TypedDict):
    """A published key."""

    ID: str
    Role: Literal["next", "retired", "signs"]
    Since: str


class JWT(TypedDict):
    """A JWT-SVID."""

    Token: str
    ServiceURI: str
    KeyID: str
    IssuedAt: str
    ExpiresAt: str


class JWTRequest(TypedDict):
    """Asks for a JWT-SVID."""

    Service: NotRequired[str | None]
    Audiences: NotRequired[Sequence[str] | None]
    TTL: NotRequired[str | None]


class KeySet(TypedDict):
    """The keys of JWT-SVIDs, for clients of OpenID Connect."""

    keys: list[dict[str, str]]
