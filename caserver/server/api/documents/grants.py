"""JSON bodies and answers about granted names and lifetimes."""

from __future__ import annotations

from ipaddress import ip_address
from typing import Annotated

from msgspec import UNSET, Meta, UnsetType

from caserver.common.text.fields import short_duration
from caserver.pki.granted_names import by_kind
from caserver.server.api.documents.acl import duration_seconds
from caserver.server.api.documents.ca import SIGN_MAX, Codes, Count, Document, Duration
from caserver.server.operations.grants import Names
from caserver.server.state.stored import model
from caserver.server.state.views.leaf_contents import LeafGrant, check_ttl
from caserver.server.state.views.versions import grant_checksum

_Names = Annotated[
    tuple[str, ...],
    Meta(description="They replace the former ones. For one of several services of a host, write SERVICE=NAME."),
]


def read_ttl(text: str, key: str = "TTL") -> int:
    """Return the seconds of the lifetime of a leaf, or 0 for the default; InvalidRequest."""
    seconds = duration_seconds(text, f"{key}: write a duration such as 15m: ")
    check_ttl(seconds, key)
    return int(seconds)


class WithNames(Document, frozen=True, kw_only=True):
    """Base of the bodies that grant names."""

    dns_names: _Names | None = None
    ip_addresses: _Names | None = None
    shared: Annotated[bool, Meta(description="The new names may have other owners.")] = False

    @property
    def names(self) -> Names:
        """The names for the leader."""
        return Names(self.dns_names, self.ip_addresses, self.shared)


class GrantChange(WithNames, frozen=True):
    """Changes the grant of a service; absent members stay."""

    ttl: Annotated[Duration, Meta(description="Of leaves: 10m to LeafCertTTL, or 0 for LeafCertTTL.")] | None = None
    key_type: Annotated[str, Meta(description="A value of LeafKeyType, or empty for that setting.")] | None = None


class ServiceGrant(Document, frozen=True):
    """Names and lifetime for all holders of a service."""

    service: str
    dns_names: Annotated[tuple[str, ...], Meta(description="In addition to those of LeafDNSNames.")]
    ip_addresses: tuple[str, ...]
    ttl: Annotated[str, Meta(description="Empty for LeafCertTTL, which is also the upper limit.")]
    checksum: Annotated[Count, Meta(description="For the parameter cas; 0 without a grant.")]
    key_type: Annotated[str, Meta(description="Absent for LeafKeyType.")] | UnsetType = UNSET

    @classmethod
    def of(cls, service: str, grant: model.ServiceGrant, key_type: str | UnsetType = UNSET) -> ServiceGrant:
        """Build the document."""
        names, addresses = by_kind(each.name for each in grant.claims)
        ttl = short_duration(grant.ttl) if grant.ttl else ""
        return cls(service, names, addresses, ttl, grant_checksum(grant, key_type or ""), key_type)


class ServiceGrants(Document, frozen=True):
    """Services with a grant."""

    services: tuple[ServiceGrant, ...]
    omitted: Annotated[tuple[str, ...], Meta(description="Why leaves lack granted names, as after a restore.")]


class GrantResult(Document, frozen=True):
    """Result or plan of a change for one service."""

    grant: ServiceGrant
    effects: tuple[str, ...]
    warnings: tuple[str, ...]
    effect_codes: Codes
    warning_codes: Codes


class GrantsRequest(Document, frozen=True):
    """Asks what the leaves of some services would contain."""

    services: Annotated[tuple[str, ...], Meta(max_length=SIGN_MAX)]


class GrantedLeaf(Document, frozen=True):
    """Content of the next leaf that the caller gets for a CSR."""

    service: str
    service_uri: str
    dns_names: tuple[str, ...]
    ip_addresses: tuple[str, ...]
    common_name: str
    ttl: Duration
    revision: Annotated[str, Meta(description="Take a new key and leaf when it changes.")]
    key_type: Annotated[str, Meta(description="The ML-DSA key to generate; absent for P-256.")] | UnsetType = UNSET

    @classmethod
    def of(cls, grant: LeafGrant) -> GrantedLeaf:
        """Build the document."""
        addresses, ttl = tuple(str(ip_address(each)) for each in grant.ip_addresses), short_duration(grant.ttl)
        return cls(
            grant.service,
            grant.uri,
            grant.dns_names,
            addresses,
            grant.common_name,
            ttl,
            grant.revision,
            grant.key_type or UNSET,
        )
