"""JSON bodies and answers about JWT-SVIDs."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated, Literal

from msgspec import Meta

from caserver.common.notes import Note
from caserver.common.text.fields import short_duration
from caserver.pki.jwt_svid import AUDIENCES_MAX
from caserver.server.api.documents.ca import Codes, Count, Document, Duration, codes_of, instant
from caserver.server.authority.jwts.keys import rotation_at
from caserver.server.operations.jwts import JWTSigned
from caserver.server.state.stored.jwt_issuer import Algorithm, JWTIssuer, JWTSettings
from caserver.server.state.views.versions import issuer_checksum


class JWTRequest(Document, frozen=True):
    """Asks for a JWT-SVID."""

    service: str = ""
    audiences: Annotated[tuple[str, ...], Meta(description=f"Its receivers: 1 to {AUDIENCES_MAX}.")] = ()
    ttl: Annotated[Duration, Meta(description="10s to the TTL of the issuer, which is the default.")] = "0"


class JWT(Document, frozen=True):
    """A JWT-SVID."""

    token: str
    service_uri: str
    key_id: str
    issued_at: datetime
    expires_at: datetime

    @classmethod
    def of(cls, signed: JWTSigned) -> JWT:
        """Build the document."""
        times = instant(signed.issued_at), instant(signed.expires_at)
        return cls(signed.token.reveal(), signed.service_uri, signed.key_id, *times)


class IssuerChange(Document, frozen=True):
    """Turns JWT-SVIDs on; absent settings stay."""

    url: Annotated[str, Meta(description="The claim iss, and the place of OIDC discovery; empty for none.")] | None = (
        None
    )
    ttl: Annotated[Duration, Meta(description="Of tokens: 10s to 1h; 5m at first.")] | None = None
    algorithm: Algorithm | None = None
    rotation_period: Annotated[Duration, Meta(description="Of the key: 1h to 8760h; 24h at first.")] | None = None


class IssuerKey(Document, frozen=True):
    """A published key."""

    id: str
    role: Literal["signs", "next", "retired"]
    since: Annotated[datetime, Meta(description="When it got this role.")]


class Issuer(Document, frozen=True):
    """Settings and keys of JWT-SVIDs."""

    enabled: bool
    url: str
    ttl: Duration
    algorithm: Algorithm
    rotation_period: Duration
    checksum: Annotated[Count, Meta(description="Of the settings, for the parameter cas; 0 while they are off.")]
    keys: tuple[IssuerKey, ...]
    next_rotation_at: datetime | None
    warnings: tuple[str, ...]
    warning_codes: Codes

    @classmethod
    def of(cls, issuer: JWTIssuer, now: int, warnings: tuple[Note, ...] = ()) -> Issuer:
        """Build the document."""
        settings, due = issuer.settings or JWTSettings(), rotation_at(issuer, now)
        keys = [IssuerKey(each.public.id, "signs", instant(issuer.rotated_at)) for each in issuer.keys[:1]]
        keys += [IssuerKey(each.public.id, "next", instant(each.published_at)) for each in issuer.keys[1:]]
        keys += [IssuerKey(each.public.id, "retired", instant(each.retired_at)) for each in issuer.retired]
        return cls(
            enabled=issuer.settings is not None,
            url=settings.url,
            ttl=short_duration(settings.ttl),
            algorithm=settings.algorithm,
            rotation_period=short_duration(settings.rotation_period),
            checksum=issuer_checksum(issuer.settings),
            keys=tuple(keys),
            next_rotation_at=None if due is None else instant(due),
            warnings=warnings,
            warning_codes=codes_of(warnings),
        )


class Discovery(Document, frozen=True, rename=None):
    """The metadata of OpenID Connect Discovery 3 that a verifier of tokens needs."""

    issuer: str
    jwks_uri: str
    id_token_signing_alg_values_supported: tuple[Algorithm, ...]
    authorization_endpoint: str = ""  # required, but nobody logs in here
    response_types_supported: tuple[str, ...] = ("id_token",)
    subject_types_supported: tuple[str, ...] = ("public",)


class KeySet(Document, frozen=True, rename=None):
    """The keys of JWT-SVIDs, for clients of OpenID Connect."""

    keys: tuple[dict[str, str], ...]
