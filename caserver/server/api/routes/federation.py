"""The part of the table of routes that is about federation and JWT-SVIDs."""

from __future__ import annotations

from typing import Any, Literal

from caserver.pki import bundle_list
from caserver.server.acl.permissions import OPERATOR_READ
from caserver.server.api.documents.federation import (
    BundlesRequest,
    PartnerChange,
    PartnerRequest,
    PartnerResult,
    Partners,
)
from caserver.server.api.documents.jwts import JWT, Discovery, Issuer, IssuerChange, JWTRequest, KeySet
from caserver.server.api.handlers import federation, jwts
from caserver.server.api.route import FRESHNESS, LARGE_BODY_MAX, PLAN, SAME_CHECKSUM, Handler, Parameter, Route, needs
from caserver.server.authority.federation import offers
from caserver.server.operations.federation import ChangePartner, Federate
from caserver.server.operations.jwts import ChangeIssuer, RotateJWTKey, SignJWT
from caserver.server.operations.request import Request

_CA = "/v1/connect/ca/"
_FORCE = Parameter("force", "Rotates even if verifiers may lack the next key.", Literal["", "true", "false"])
_OFFER = (
    Parameter("nonce", "Random text that the signatures cover."),
    Parameter("partner", "The asker's trust domain."),
)


def _write(method: str, name: str, handler: Handler, request: type[Request[Any]], **others: Any) -> Route:
    return Route(method, _CA + name, handler, needs(request), protected=True, **others)


FEDERATION_ROUTES: tuple[Route, ...] = (
    Route("GET", f"{_CA}partners", federation.list_partners, OPERATOR_READ, answer=Partners, parameters=FRESHNESS),
    _write(
        "PUT",
        "partners",
        federation.add_partner,
        Federate,
        answer=PartnerResult,
        takes=PartnerRequest,
        body_max=LARGE_BODY_MAX,
    ),
    _write(
        "PUT",
        "partner/",
        federation.put_partner,
        ChangePartner,
        answer=PartnerResult,
        takes=PartnerChange,
        body_max=LARGE_BODY_MAX,
        variable="domain",
    ),
    _write("DELETE", "partner/", federation.delete_partner, ChangePartner, answer=PartnerResult, variable="domain"),
    Route(
        "POST",
        bundle_list.PATH,
        federation.read_bundles,
        answer=bundle_list.BundleList,
        takes=BundlesRequest,
        body_max=LARGE_BODY_MAX,
    ),
    Route("GET", offers.PATH, federation.get_offer, answer=offers.SignedOffer, parameters=_OFFER),
)

JWT_ROUTES: tuple[Route, ...] = (
    _write("PUT", "jwt", jwts.sign, SignJWT, answer=JWT, takes=JWTRequest),
    Route("GET", f"{_CA}jwt-issuer", jwts.get_issuer, OPERATOR_READ, answer=Issuer, parameters=FRESHNESS),
    _write(
        "PUT",
        "jwt-issuer",
        jwts.enable,
        ChangeIssuer,
        answer=Issuer,
        takes=IssuerChange,
        parameters=(PLAN, SAME_CHECKSUM),
    ),
    _write("DELETE", "jwt-issuer", jwts.disable, ChangeIssuer, answer=Issuer, parameters=(PLAN, SAME_CHECKSUM)),
    _write("PUT", "jwt-issuer/rotate", jwts.rotate, RotateJWTKey, answer=Issuer, parameters=(_FORCE,)),
    Route("GET", "/.well-known/openid-configuration", jwts.get_discovery, answer=Discovery, parameters=FRESHNESS),
    Route("GET", jwts.KEYS_PATH, jwts.get_keys, answer=KeySet, parameters=FRESHNESS),
)
