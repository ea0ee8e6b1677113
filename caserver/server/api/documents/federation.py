"""JSON bodies and answers about partners."""

from __future__ import annotations

from datetime import datetime
from hashlib import sha256
from typing import Annotated

from msgspec import UNSET, Meta, UnsetType

from caserver.pki.certificates import der_fingerprint
from caserver.server.api.documents.ca import PEM, Codes, Count, Document, instant
from caserver.server.authority.federation.refresh import expires_at
from caserver.server.operations.federation import Fetched
from caserver.server.state.stored import federation
from caserver.server.state.stored.federation import SERVICES_MAX, Profile
from caserver.server.state.stored.model import CAState
from caserver.server.state.views.partner_views import arrears, confirmed_by

_Services = Annotated[tuple[str, ...], Meta(max_length=SERVICES_MAX, description="Only they get the bundle.")]


class PartnerRequest(Document, frozen=True):
    """Adds a partner: another caserver by its string, or any trust domain by its profile."""

    string: Annotated[str, Meta(description="The partner string of another caserver.")] = ""
    trust_domain: str = ""
    profile: Profile | None = None
    url: str = ""
    endpoint_id: Annotated[str, Meta(description="SPIFFE ID of the endpoint's server, with https_spiffe.")] = ""
    endpoint_ca: Annotated[PEM, Meta(description="Verifies that server, in place of public CAs or a bundle.")] = ""
    bundle: Annotated[str, Meta(description="SPIFFE bundle or PEM: of a file, or the first one for https_spiffe.")] = ""
    services: _Services | None = None
    replace: Annotated[bool, Meta(description="The trust domain may be a partner already.")] = False


class PartnerChange(Document, frozen=True):
    """Replaces the services of a partner."""

    services: _Services


class Partner(Document, frozen=True):
    """Another trust domain."""

    trust_domain: str
    services: _Services
    profile: Profile
    urls: tuple[str, ...]
    roots: Annotated[tuple[str, ...], Meta(description="SHA-256 of each.")]
    expires_at: Annotated[datetime | None, Meta(description="Of the last root.")]
    jwt_key_ids: tuple[str, ...]
    sequence: Count | None
    trusts_us: Annotated[bool | None, Meta(description="By its last answer; null unless it is a caserver.")]
    behind: Annotated[tuple[str, ...], Meta(description="Changes of this cluster that it has not confirmed.")]
    fetched_at: Annotated[datetime | None, Meta(description="By the present leader.")]
    error: Annotated[str, Meta(description="Why the latest fetch has failed.")]
    fingerprints: Annotated[tuple[str, ...], Meta(description="Of the CAs of HTTPS of a caserver, as in its string.")]
    endpoint_id: Annotated[str, Meta(description="With https_spiffe.")]
    endpoint_ca_hash: Annotated[
        str, Meta(description="SHA-256 of the PEM that verifies the endpoint, if one was given.")
    ]

    @classmethod
    def of(cls, partner: federation.Partner, state: CAState, fetched: Fetched) -> Partner:
        """Build the document."""
        end, learned = expires_at(partner), partner.remote.servers if partner.remote else ()
        return cls(
            trust_domain=partner.trust_domain,
            services=partner.services,
            profile=partner.endpoint.profile,
            urls=tuple(dict.fromkeys((*partner.endpoint.shown_urls, *(f"https://{each}" for each in learned)))),
            roots=tuple(map(der_fingerprint, partner.bundle.roots)),
            expires_at=None if end is None else instant(end),
            jwt_key_ids=tuple(each.id for each in partner.bundle.jwt_keys),
            sequence=partner.bundle.sequence,
            trusts_us=None if partner.remote is None else confirmed_by(partner) is not None,
            behind=tuple(arrears(state, partner)),
            fetched_at=instant(fetched.at) if fetched.at else None,
            error=fetched.error,
            fingerprints=partner.remote.authorities if partner.remote else (),
            endpoint_id=partner.endpoint.spiffe_id,
            endpoint_ca_hash=partner.endpoint.ca_pem and sha256(partner.endpoint.ca_pem.encode()).hexdigest(),
        )


class Partners(Document, frozen=True):
    """All partners, and the way to this cluster."""

    string: Annotated[str, Meta(description="The partner string of this cluster; empty without HTTPS.")]
    partners: tuple[Partner, ...]


class PartnerResult(Document, frozen=True):
    """Result of a change."""

    warnings: tuple[str, ...]
    warning_codes: Codes
    partner: Annotated[Partner, Meta(description="Absent after a removal.")] | UnsetType = UNSET


class BundlesRequest(Document, frozen=True):
    """Asks for the bundles of some services."""

    services: Annotated[tuple[str, ...], Meta(max_length=SERVICES_MAX)] = ()
    known: Annotated[tuple[str, ...], Meta(max_length=SERVICES_MAX, description="Trust domains; need no token.")] = ()
