"""Types of the documents in ``jwt_key``. ``scripts/manual`` writes this file; do not edit it."""

from __future__ import annotations

from typing import TypedDict


class JWTKey(TypedDict):
    """A public key that verifies JWT-SVIDs."""

    ID: str
    PublicKey: str
