"""Settings and keys for JWT-SVIDs. Level 3.

There are always two private keys: one signs, and its successor is published a whole period before it takes over.
"""

from __future__ import annotations

from typing import Literal

from caserver.pki.jwt_key import JWTKey
from caserver.server.state.stored.sealed import Sealed
from caserver.server.state.stored.value import Value

TTL_MIN, TTL_MAX = 10, 3600  # seconds of a token
PERIOD_MIN, PERIOD_MAX = TTL_MAX, 8760 * 3600  # seconds for which a key signs

Algorithm = Literal["ES256", "RS256"]


class JWTSettings(Value, frozen=True):
    """The decisions of an operator. Durations are seconds."""

    url: str = ""  # the claim `iss`; without it there is no OIDC discovery
    ttl: int = 300  # also the longest that a caller may ask for
    algorithm: Algorithm = "ES256"
    rotation_period: int = 24 * 3600


class SigningKey(Value, frozen=True):
    """A key that signs, or will."""

    public: JWTKey
    algorithm: Algorithm
    sealed: Sealed  # PKCS#8 PEM
    published_at: int


class RetiredKey(Value, frozen=True):
    """A key whose private part is erased. Its tokens may still be valid."""

    public: JWTKey
    retired_at: int


class JWTIssuer(Value, frozen=True):
    """Everything about JWT-SVIDs."""

    settings: JWTSettings | None = None  # None: turned off
    keys: tuple[SigningKey, ...] = ()  # the one that signs, then its successor; none until the leader has made them
    retired: tuple[RetiredKey, ...] = ()  # latest last
    rotated_at: int = 0  # when the first key began to sign
    index: int = 0  # of the last change

    @property
    def published(self) -> tuple[JWTKey, ...]:
        """The keys that verifiers get."""
        return (*(each.public for each in self.keys), *(each.public for each in self.retired))


def key_purpose(key_id: str) -> str:
    """Return the associated data of a sealed key."""
    return f"jwt-key/{key_id}"
