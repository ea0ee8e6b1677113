"""The bundles that hosts get beside the roots: the keys of JWT-SVIDs, and the bundles of other trust domains."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct, field

from caserver.pki.jwt_key import JWTKey

PATH = "/v1/connect/ca/bundles"
WITHDRAWALS_MAX, NAME_LENGTH = 64, 16  # the latest ones of a partner, and the characters that name a root
HEADER = "X-Caserver-Bundles"  # beside the roots; has ``BundleList.version``, and is absent if there never were any


class ForeignBundle(Struct, frozen=True, rename="pascal"):
    """The roots and keys of a partner. They verify only identities of its trust domain."""

    trust_domain: str
    services: Annotated[tuple[str, ...], Meta(description="Those of the request that may have this bundle.")]
    roots: Annotated[tuple[bytes, ...], Meta(description="DER; none if the partner has withdrawn all.")]
    jwt_keys: tuple[JWTKey, ...] = field(name="JWTKeys")
    added_at: Annotated[int, Meta(description="Epoch seconds; the partner counts only if that is after its removal.")]
    is_from_backup: Annotated[bool, Meta(description="A restore brought it, so a copy on a host may be newer.")]
    withdrawals: Annotated[
        dict[str, int] | None,
        Meta(description="From a caserver: the beginning of a root's fingerprint, with a count; odd means withdrawn."),
    ] = None


class BundleList(Struct, frozen=True, rename="pascal"):
    """All bundles for some services."""

    version: Annotated[str, Meta(description="Changes with any bundle; also in the header X-Caserver-Bundles.")]
    trust_domain: str
    jwt_keys: Annotated[tuple[JWTKey, ...], Meta(description="Of this trust domain.")] = field(name="JWTKeys")
    partners: tuple[ForeignBundle, ...]
    removed: Annotated[dict[str, int], Meta(description="Known trust domains, each with the time of its last removal.")]
    refused: Annotated[tuple[str, ...], Meta(description="Services without permission; they get only known bundles.")]
