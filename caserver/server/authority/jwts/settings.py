"""Checks a change of the settings of JWT-SVIDs, and says what it means for verifiers. Pure functions."""

from __future__ import annotations

from collections.abc import Iterator
from urllib.parse import urlsplit

from msgspec.structs import replace

from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.common.text.fields import short_duration
from caserver.errors import InvalidRequest, NotInitialized
from caserver.server.acl.auth_methods import is_safe_url
from caserver.server.authority.jwts.issuer_url import refuse_document
from caserver.server.operations.jwts import ChangeIssuer
from caserver.server.state.stored.custody import Keeper
from caserver.server.state.stored.jwt_issuer import PERIOD_MAX, PERIOD_MIN, TTL_MAX, TTL_MIN, JWTSettings
from caserver.server.state.stored.model import CAState
from caserver.server.state.views.versions import issuer_checksum, require_version

_URL_MAX = 255  # characters


def planned_settings(state: CAState, request: ChangeIssuer) -> JWTSettings | None:
    """Return the settings after a request, or None if it turns JWT-SVIDs off; NotInitialized, Conflict or InvalidRequest."""
    if state.active_root is None:
        raise NotInitialized.yet()
    former = state.jwt.settings if state.jwt else None
    require_version(request.cas, issuer_checksum(former), "the JWT issuer")
    return merged_settings(former or JWTSettings(), request) if request.enabled else None


def merged_settings(former: JWTSettings, request: ChangeIssuer) -> JWTSettings:
    """Return ``former`` with the settings that a request names; InvalidRequest."""
    given = {name: value for name in JWTSettings.__struct_fields__ if (value := getattr(request, name)) is not None}
    settings = replace(former, **given)
    for name, seconds, least, most in (
        ("TTL", settings.ttl, TTL_MIN, TTL_MAX),
        ("RotationPeriod", settings.rotation_period, PERIOD_MIN, PERIOD_MAX),
    ):
        if not least <= seconds <= most:
            raise InvalidRequest(f"{name}: {seconds}s is not from {short_duration(least)} to {short_duration(most)}")
    url = settings.url
    if url and not (url.isascii() and len(url) <= _URL_MAX and is_safe_url(url) and not set(url) & set("?#")):
        raise InvalidRequest("URL: write it as https://HOST[:PORT][/PATH], without a user, a query or a fragment")
    refuse_document(request.url or "")  # a stored one must not block other changes
    return settings


def change_warnings(state: CAState, former: JWTSettings | None, settings: JWTSettings | None) -> Iterator[Note]:
    """Yield the warnings about a change from ``former`` to other settings."""
    if settings is None:
        yield Note(
            NoteCode.JWT_KEYS_ERASED,
            "the keys are erased, so verifiers refuse all tokens as soon as they have fetched the keys again",
        )
        return
    if former and former.url not in ("", settings.url):
        yield Note(
            NoteCode.ISSUER_URL_CHANGES,
            f"verifiers that expect the issuer {former.url} refuse new tokens",
            former=former.url,
        )
    if urlsplit(settings.url).path.strip("/"):
        yield Note(
            NoteCode.ISSUER_NEEDS_PROXY,
            f"your proxy must pass {settings.url.rstrip('/')}/.well-known/ on to /.well-known/ of the servers",
            url=settings.url,
        )
    if former is None and state.active_root is not None and state.active_root.custody.top_key is not Keeper.STATE:
        yield Note(
            NoteCode.JWT_KEY_ON_DISKS,
            "the signing key is not in Vault or the HSM: the disks and backups of the servers hold it, sealed",
        )
