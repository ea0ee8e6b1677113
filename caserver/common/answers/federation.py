"""Types of the documents in ``federation``. ``scripts/manual`` writes this file; do not edit it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Literal, NotRequired, TypedDict

if TYPE_CHECKING:
    from caserver.common.answers import ca


class BundlesRequest(TypedDict):
    """Asks for the bundles of some services."""

    Services: NotRequired[Sequence[str] | None]
    Known: NotRequired[Sequence[str] | None]


class Partner(TypedDict):
    """Another trust domain."""

    TrustDomain: str
    Services: list[str]
    Profile: Literal["caserver", "file", "https_spiffe", "https_web"]
    URLs: list[str]
    Roots: list[str]
    ExpiresAt: str | None
    JWTKeyIDs: list[str]
    Sequence: int | None
    TrustsUs: bool | None
    Behind: list[str]
    FetchedAt: str | None
    Error: str
    Fingerprints: list[str]
    EndpointID: str
    EndpointCAHash: str


class PartnerChange(TypedDict):
    """Replaces the services of a partner."""

    Services: Sequence[str]


class PartnerRequest(TypedDict):
    """Adds a partner: another caserver by its string, or any trust domain by its profile."""

    String: NotRequired[str | None]
    TrustDomain: NotRequired[str | None]
    Profile: NotRequired[Literal["caserver", "file", "https_spiffe", "https_web"] | None]
    URL: NotRequired[str | None]
    EndpointID: NotRequired[str | None]
    EndpointCA: NotRequired[str | None]
    Bundle: NotRequired[str | None]
    Services: NotRequired[Sequence[str] | None]
    Replace: NotRequired[bool | None]


class PartnerResult(TypedDict):
    """Result of a change."""

    Warnings: list[str]
    WarningCodes: list[ca.Coded]
    Partner: NotRequired[Partner]


class Partners(TypedDict):
    """All partners, and the way to this cluster."""

    String: str
    Partners: list[Partner]
