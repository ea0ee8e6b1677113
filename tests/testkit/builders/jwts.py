"""JWTs for logins, and the auth method that accepts them."""

from __future__ import annotations

import base64
import hmac
import json
from collections.abc import Mapping
from typing import Any

from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from jwt import Key, PyJWS
from jwt.algorithms import AllowedPrivateKeys, ECAlgorithm, RSAAlgorithm

from tests.testkit.keys import private_key

ISSUER, AUDIENCE = "https://issuer.test", "caserver"


def public_pem(name: str = "ec-256") -> str:
    """PEM of the public key of ``tests/testkit/keys``."""
    return private_key(name).public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()


def config(**changes: Any) -> dict[str, Any]:
    """Return the ``Config`` of an auth method for the JWTs of this module."""
    usual = {
        "JWTValidationPubKeys": [public_pem()],
        "BoundIssuer": ISSUER,
        "BoundAudiences": [AUDIENCE],
        "ClaimMappings": {"sub": "subject", "service": "service"},
        "ListClaimMappings": {"groups": "groups"},
    }
    return {name: value for name, value in (usual | changes).items() if value is not None}


def claims_at(now: float, **changes: Any) -> dict[str, Any]:
    """Return claims that are valid at ``now``; None leaves a claim out."""
    at = int(now)
    usual = {
        "iss": ISSUER,
        "sub": "system:web",
        "aud": AUDIENCE,
        "iat": at,
        "nbf": at,
        "exp": at + 600,
        "service": "web",
    }
    return {name: value for name, value in (usual | changes).items() if value is not None}


def sign(claims: Mapping[str, Any], key: str = "ec-256", algorithm: str = "ES256", **header: Any) -> str:
    """Return a JWT, signed with the private key of ``tests/testkit/keys``."""
    return sign_with(private_key(key), claims, algorithm, **header)


def sign_with(key: AllowedPrivateKeys, claims: object, algorithm: str, **header: Any) -> str:
    """Return a JWT, signed with any key."""
    return PyJWS().encode(json.dumps(claims).encode(), Key.load(key, algorithm), headers=header or None)


def forge(claims: Mapping[str, Any], algorithm: str, secret: bytes = b"") -> str:
    """Return a JWT without a signature, or with an HMAC of ``secret``."""
    body = b".".join(encoded(json.dumps(part).encode()) for part in ({"alg": algorithm}, claims))
    return (body + b"." + (encoded(hmac.digest(secret, body, "sha256")) if secret else b"")).decode()


def encoded(data: bytes) -> bytes:
    return base64.urlsafe_b64encode(data).rstrip(b"=")


def jwk(key: str, key_id: str, **members: str) -> dict[str, Any]:
    """Return the public key as an element of a JWK set."""
    public = private_key(key).public_key()
    if isinstance(public, rsa.RSAPublicKey):
        return RSAAlgorithm.to_jwk(public, as_dict=True) | {"kid": key_id} | members
    return ECAlgorithm.to_jwk(public, as_dict=True) | {"kid": key_id} | members
