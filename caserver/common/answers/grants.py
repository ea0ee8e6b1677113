"""Types of the documents in ``grants``. ``scripts/manual`` writes this file; do not edit it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, NotRequired, TypedDict

if TYPE_CHECKING:
    from caserver.common.answers import ca


class GrantChange(TypedDict):
    """Changes the grant of a service; absent members stay."""

    TTL: NotRequired[str | None]
    KeyType: NotRequired[str | None]
    DNSNames: NotRequired[Sequence[str] | None]
    IPAddresses: NotRequired[Sequence[str] | None]
    Shared: NotRequired[bool | None]


class GrantResult(TypedDict):
    """Result or plan of a change for one service."""

    Grant: ServiceGrant
    Effects: list[str]
    Warnings: list[str]
    EffectCodes: list[ca.Coded]
    WarningCodes: list[ca.Coded]


class GrantedLeaf(TypedDict):
    """Content of the next leaf that the caller gets for a CSR."""

    Service: str
    ServiceURI: str
    DNSNames: list[str]
    IPAddresses: list[str]
    CommonName: str
    TTL: str
    Revision: str
    KeyType: NotRequired[str]


class GrantsRequest(TypedDict):
    """Asks what the leaves of some services would contain."""

    Services: Sequence[str]


class ServiceGrant(TypedDict):
    """Names and lifetime for all holders of a service."""

    Service: str
    DNSNames: list[str]
    IPAddresses: list[str]
    TTL: str
    Checksum: int
    KeyType: NotRequired[str]


class ServiceGrants(TypedDict):
    """Services with a grant."""

    Services: list[ServiceGrant]
    Omitted: list[str]
