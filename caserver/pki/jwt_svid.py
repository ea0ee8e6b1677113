"""JWT-SVIDs: their public keys, their claims, and the rules by which a verifier accepts one (JWT-SVID 2 to 4)."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Literal

from caserver.errors import InvalidRequest
from caserver.pki import jws
from caserver.pki.jwt_key import JWTKey
from caserver.pki.spiffe import domain_of

AUDIENCES_MAX, AUDIENCE_MAX = 8, 512  # in one token; characters of each
LEEWAY = 30  # seconds by which the clock of a verifier may differ
_ALGORITHMS = jws.ALGORITHMS - {"EdDSA"}


def is_usable(key: JWTKey) -> bool:
    """Return whether a key can verify tokens, and be written as a JWK."""
    try:
        jws.key_of_der(key.der, key.id)
        jws.public_jwk(key.der)
    except ValueError:
        return False
    return True


def key_set(keys: Iterable[JWTKey], use: Literal["jwt-svid", "sig"]) -> list[dict[str, str]]:
    """Return the keys as JWKs. SPIFFE demands the use ``jwt-svid``, and clients of OIDC ignore all but ``sig``."""
    return [{"use": use, "kid": each.id, **jws.public_jwk(each.der)} for each in keys]


def checked_audiences(audiences: Sequence[str]) -> tuple[str, ...]:
    """Return the audiences of a new token, each once; InvalidRequest if they are unusable."""
    if not audiences or not all(audiences):
        raise InvalidRequest("an audience is required, and must not be empty; name the receiver of the token")
    if len(audiences) > AUDIENCES_MAX:
        raise InvalidRequest(f"there are {len(audiences)} audiences; the limit is {AUDIENCES_MAX}, and one is safest")
    if not all(len(each) <= AUDIENCE_MAX and each.isascii() and each.isprintable() for each in audiences):
        raise InvalidRequest(f"an audience is not valid; use at most {AUDIENCE_MAX} printable ASCII characters")
    return tuple(dict.fromkeys(audiences))


def validated(
    token: str, audience: str, keys: Mapping[str, Iterable[JWTKey]], now: float
) -> tuple[str, Mapping[str, object]]:
    """Return SPIFFE ID and claims of a token; NotVerified says why it is refused.

    ``keys`` are by trust domain. Only those of the subject's domain count, so no domain can speak for another one.
    """
    header, claims = jws.unverified(token)
    subject = claims.get("sub")
    if not isinstance(subject, str) or (domain := domain_of(subject)) is None:
        raise jws.NotVerified("its subject is no SPIFFE ID")
    if header.get("typ", "JWT") not in ("JWT", "JOSE"):
        raise jws.NotVerified("its type is neither JWT nor JOSE")
    if domain not in keys:
        raise jws.NotVerified("there is no bundle for the trust domain of its subject")
    jws.verified(token, (jws.key_of_der(each.der, each.id) for each in keys[domain]), allowed=_ALGORITHMS)
    expires, begins, audiences = claims.get("exp"), claims.get("nbf", 0.0), claims.get("aud")
    if not isinstance(expires, int | float):
        raise jws.NotVerified("it has no valid time of expiry")
    if not isinstance(begins, int | float):
        raise jws.NotVerified("its nbf is not a number")
    if not begins - LEEWAY <= now < expires + LEEWAY:
        raise jws.NotVerified("it is not valid yet" if now < begins else "it has expired")
    if audience not in (audiences if isinstance(audiences, list) else [audiences]):
        raise jws.NotVerified("it is for another audience" if audiences else "it has no aud")
    return subject, claims
