"""SPIFFE Workload API: the three calls for JWT-SVIDs."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from typing import Any

import msgspec

from caserver.client.spiffe_messages import (
    JWTBundlesResponse,
    JWTSVIDRequest,
    JWTSVIDResponse,
    ValidateJWTSVIDRequest,
    ValidateJWTSVIDResponse,
    encoded_struct,
    read_request,
)
from caserver.common.environment import Clock
from caserver.errors import InvalidCSR, InvalidRequest, PermissionDenied
from caserver.host.workload.attestation import Caller, Granted
from caserver.host.workload.jwt_cache import Token, Tokens
from caserver.host.workload.spiffe_api import check_header
from caserver.pki.jws import public_jwk
from caserver.pki.jwt_key import JWTKey
from caserver.pki.jwt_svid import checked_audiences, validated
from caserver.pki.spiffe import domain_of, parse_service_uri, signing_uri

_NOT_ITS_ID = "the caller does not have this SPIFFE ID"


async def jwt_svids(
    tokens: Tokens, caller: Caller, metadata: Mapping[str, str], requests: AsyncIterator[bytes]
) -> AsyncGenerator[Any]:
    """Yield a token for the requested identity, or for each one that the servers allow.

    The default identity must be among them. Otherwise another service would take its place.
    """
    check_header(metadata)
    caller.granted(needs_leaf=False)  # do not read the requests of others
    request = read_request(JWTSVIDRequest, await anext(requests, b""))
    audiences = checked_audiences(request.audience)
    services = _services(caller.granted(needs_leaf=False), request.spiffe_id)
    results = await asyncio.gather(*(tokens.get(each, audiences) for each in services), return_exceptions=True)
    allowed, svids = caller.services(caller.user), []  # a reload may have changed them
    for service, result in zip(services, results, strict=True):
        if service not in allowed or (isinstance(result, Token) and request.spiffe_id not in ("", result.spiffe_id)):
            raise PermissionDenied(_NOT_ITS_ID)
        if isinstance(result, Token):
            svids.append({"spiffe_id": result.spiffe_id, "svid": result.text.reveal(), "hint": service})
        elif not svids or not isinstance(result, PermissionDenied):
            raise result
    yield JWTSVIDResponse(svids=svids)


def _services(granted: Granted, spiffe_id: str) -> tuple[str, ...]:
    """Return the services that a request may mean."""
    if not spiffe_id:
        return granted.services
    if domain_of(spiffe_id) is None:
        raise InvalidRequest("spiffe_id is not the SPIFFE ID of a workload")
    try:
        wanted = parse_service_uri(spiffe_id)
    except InvalidCSR:
        raise PermissionDenied(_NOT_ITS_ID) from None
    if wanted.service not in granted.services or wanted.trust_domain != granted.bundle.trust_domain:
        raise PermissionDenied(_NOT_ITS_ID)
    return (wanted.service,)


def jwt_bundles(granted: Granted) -> Any:
    """Return the keys of our trust domain and of the caller's partners. A domain without keys has an empty set."""
    return JWTBundlesResponse(
        bundles=[
            {"key": signing_uri(domain), "value": msgspec.json.encode({"keys": [*map(_standard, keys)]})}
            for domain, keys in _keys(granted).items()
        ]
    )


def _standard(key: JWTKey) -> dict[str, str]:
    """Return a JWK without ``use``, as SPIRE does here. Ordinary libraries skip a key with the use ``jwt-svid``."""
    return {"kid": key.id, **public_jwk(key.der)}


async def validate(
    clock: Clock, caller: Caller, metadata: Mapping[str, str], requests: AsyncIterator[bytes]
) -> AsyncGenerator[Any]:
    """Yield SPIFFE ID and claims of a token; InvalidRequest says why it is refused."""
    check_header(metadata)
    caller.granted(needs_leaf=False)  # do not read the requests of others
    request = read_request(ValidateJWTSVIDRequest, await anext(requests, b""))
    if not request.audience or not request.svid:
        raise InvalidRequest("audience and svid are required")
    keys = _keys(caller.granted(needs_leaf=False))
    try:
        spiffe_id, claims = validated(request.svid, request.audience, keys, clock.now().timestamp())
        answer = ValidateJWTSVIDResponse(spiffe_id=spiffe_id, claims=encoded_struct(claims))
    except ValueError as exc:
        raise InvalidRequest(f"the JWT-SVID is not valid: {exc}") from None
    yield answer


def _keys(granted: Granted) -> dict[str, tuple[JWTKey, ...]]:
    foreign = {domain: each.jwt_keys for domain, each in granted.bundles.partners.items()}
    return {granted.bundle.trust_domain: granted.bundles.jwt_keys, **foreign}
