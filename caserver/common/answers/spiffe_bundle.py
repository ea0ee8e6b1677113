"""Types of the documents in ``spiffe_bundle``. ``scripts/manual`` writes this file; do not edit it."""

from __future__ import annotations

from typing import Literal, NotRequired, TypedDict


class SpiffeBundle(TypedDict):
    """SPIFFE bundle."""

    spiffe_sequence: int
    spiffe_refresh_hint: int
    keys: list[SpiffeKey]


class SpiffeKey(TypedDict):
    """Root certificate with its key, or key of JWT-SVIDs."""

    use: Literal["jwt-svid", "x509-svid"]
    kty: Literal["EC", "RSA"]
    x5c: NotRequired[list[str]]
    kid: NotRequired[str]
    crv: NotRequired[str]
    x: NotRequired[str]
    y: NotRequired[str]
    n: NotRequired[str]
    e: NotRequired[str]
