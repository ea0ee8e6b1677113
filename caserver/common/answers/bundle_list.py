"""Types of the documents in ``bundle_list``. ``scripts/manual`` writes this file; do not edit it."""

from __future__ import annotations

from typing import TYPE_CHECKING, TypedDict

if TYPE_CHECKING:
    from caserver.common.answers import jwt_key


class BundleList(TypedDict):
    """All bundles for some services."""

    Version: str
    TrustDomain: str
    JWTKeys: list[jwt_key.JWTKey]
    Partners: list[ForeignBundle]
    Removed: dict[str, int]
    Refused: list[str]


class ForeignBundle(TypedDict):
    """The roots and keys of a partner. They verify only identities of its trust domain."""

    TrustDomain: str
    Services: list[str]
    Roots: list[str]
    JWTKeys: list[jwt_key.JWTKey]
    AddedAt: int
    IsFromBackup: bool
    Withdrawals: dict[str, int] | None
