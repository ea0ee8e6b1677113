"""The public key of JWT-SVIDs as a value, for code that stores it without a library for cryptography."""

from __future__ import annotations

from msgspec import Struct


class JWTKey(Struct, frozen=True, forbid_unknown_fields=True, rename={"id": "ID", "der": "PublicKey"}):
    """A public key that verifies JWT-SVIDs."""

    id: str  # `kid`
    der: bytes  # SubjectPublicKeyInfo
