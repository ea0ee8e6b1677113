"""Handlers of JWT-SVIDs: tokens, their issuer, and OIDC discovery."""

from __future__ import annotations

from math import ceil

from msgspec.structs import replace

from caserver.common.environment import epoch_seconds
from caserver.common.notes import Note
from caserver.errors import InvalidRequest, NotFound
from caserver.pki.jwt_svid import checked_audiences, key_set
from caserver.pki.spiffe import check_service_name
from caserver.server.api.call import Call, NodeView, Reply, json_reply
from caserver.server.api.cas import cas_of
from caserver.server.api.documents.acl import duration_seconds
from caserver.server.api.documents.ca import UNMARSHAL, decode
from caserver.server.api.documents.jwts import JWT, Discovery, Issuer, IssuerChange, JWTRequest, KeySet
from caserver.server.api.freshness import fresh_state, reached
from caserver.server.api.handlers.connect_ca import check_ca
from caserver.server.authority.jwts.issuer_url import cloud_warnings, lost_server, wrong_port
from caserver.server.authority.jwts.settings import change_warnings, planned_settings
from caserver.server.operations.jwts import ChangeIssuer, RotateJWTKey, SignJWT
from caserver.server.state.stored.jwt_issuer import JWTIssuer
from caserver.server.state.stored.model import CAState
from caserver.server.state.views.partner_views import REFRESH_HINT

KEYS_PATH = "/.well-known/jwks.json"
_CACHED = {"Cache-Control": f"max-age={REFRESH_HINT}"}  # a stolen key must disappear soon
_SECONDS_MAX = 10**9  # of a duration; the leader has the real limits


async def sign(node: NodeView, call: Call) -> Reply:
    """Return a JWT-SVID for a service. The status is 409 while JWT-SVIDs are turned off."""
    check_ca(node, call)
    given, caller = decode(call.text, JWTRequest, UNMARSHAL), call.caller(node)
    if not given.service:
        raise InvalidRequest("Must specify the Service")
    check_service_name(given.service)
    request = SignJWT(given.service, checked_audiences(given.audiences), _seconds(given.ttl, "TTL") or 0)
    counted = node.overload.name_of(caller)
    node.overload.enter(counted)
    try:
        return json_reply(node, call, JWT.of(await node.leader.execute(caller, request)))
    finally:
        node.overload.leave(counted)


async def get_issuer(node: NodeView, call: Call) -> Reply:
    """Return the settings and the keys of JWT-SVIDs."""
    check_ca(node, call)
    return _issuer_reply(node, call, await fresh_state(node, call))


async def enable(node: NodeView, call: Call) -> Reply:
    """Turn JWT-SVIDs on, or change their settings."""
    call.options.only("plan", "cas")
    given = decode(call.text or "{}", IssuerChange, UNMARSHAL)
    ttl, period = _seconds(given.ttl, "TTL"), _seconds(given.rotation_period, "RotationPeriod")
    return await _configured(node, call, ChangeIssuer(True, given.url, ttl, given.algorithm, period))


async def disable(node: NodeView, call: Call) -> Reply:
    """Turn JWT-SVIDs off, and erase their keys and settings."""
    call.options.only("plan", "cas")
    return await _configured(node, call, ChangeIssuer(False))


async def rotate(node: NodeView, call: Call) -> Reply:
    """Rotate the key that signs JWT-SVIDs. Tokens that the old key has signed stay valid."""
    call.options.only("force")
    return await _changed(node, call, RotateJWTKey(call.options.flag("force")))


async def _configured(node: NodeView, call: Call, request: ChangeIssuer) -> Reply:
    """A plan depends only on the state, so this server makes it."""
    request = replace(request, cas=cas_of(node, call, "Checksum"))
    if not call.options.flag("plan"):
        return await _changed(node, call, request)
    check_ca(node, call)
    state = await fresh_state(node, call)
    issuer = state.jwt or JWTIssuer()
    settings = planned_settings(state, request)
    warnings = () if settings == issuer.settings else tuple(change_warnings(state, issuer.settings, settings))
    planned = replace(issuer, settings=settings) if settings else JWTIssuer()
    return _change_reply(node, call, request, replace(state, jwt=planned), warnings)


async def _changed(node: NodeView, call: Call, request: ChangeIssuer | RotateJWTKey) -> Reply:
    check_ca(node, call)
    answer = await node.leader.execute(call.writer(node, request, repr(request)), request)
    await reached(node, answer.index)
    return _change_reply(node, call, request, node.log.state, answer.warnings)


def _change_reply(
    node: NodeView, call: Call, request: ChangeIssuer | RotateJWTKey, state: CAState, warnings: tuple[Note, ...]
) -> Reply:
    if isinstance(request, ChangeIssuer) and (request.url or request.algorithm) and state.jwt and state.jwt.settings:
        wrong = _wrong_port(node, state.jwt.settings.url)  # only now: with a proxy there, it would never end
        warnings += (wrong,) if wrong else tuple(cloud_warnings(state, node.settings().datacenter, state.jwt.settings))
    return _issuer_reply(node, call, state, warnings)


def _issuer_reply(node: NodeView, call: Call, state: CAState, warnings: tuple[Note, ...] = ()) -> Reply:
    issuer = state.jwt or JWTIssuer()
    if issuer.settings and (lost := _lost_server(node, issuer.settings.url)):
        warnings += (lost,)
    return json_reply(node, call, Issuer.of(issuer, epoch_seconds(node.clock), warnings))


def _wrong_port(node: NodeView, url: str) -> Note:
    config, leadership = node.settings(), node.log.leadership
    aliases = config.tls.names if config.tls else ()
    own = (each for each in config.https_names() if each not in aliases)
    servers = (*own, *leadership.servers, *(each.host for each in leadership.addresses.values()))
    return wrong_port(url, servers=servers, aliases=aliases, http=config.ports.http, https=config.ports.https)


def _lost_server(node: NodeView, url: str) -> Note:
    config, leadership = node.settings(), node.log.leadership
    listed = (each.host for name, each in leadership.addresses.items() if name in leadership.servers)
    return lost_server(
        url,
        names=(*config.https_names(), *leadership.servers, *listed),
        ports=[each for each in (config.ports.http, config.ports.https) if each],
        has_all_names=config.auto_tls,
        servers=len(leadership.servers),
    )


def _seconds(text: str | None, key: str) -> int | None:
    if text is None:
        return None
    seconds = duration_seconds(text, f"{key}: write a duration such as 5m: ")
    if not 0 <= seconds <= _SECONDS_MAX:
        raise InvalidRequest(f"{key}: {text[:40]} is negative or too long; write a duration such as 5m")
    return ceil(seconds)


async def get_discovery(node: NodeView, call: Call) -> Reply:
    """Return the OIDC discovery document for JWT-SVIDs. It exists only if the issuer has a URL."""
    check_ca(node, call)
    issuer = (await fresh_state(node, call)).jwt
    if not issuer or issuer.settings is None or not issuer.settings.url:
        raise NotFound("there is no issuer URL; `caserver jwt-issuer enable -url` sets one")
    url = issuer.settings.url
    # Both, because verifiers read this only once, and the algorithm may change.
    return json_reply(node, call, Discovery(url, url.rstrip("/") + KEYS_PATH, ("ES256", "RS256")), _CACHED)


async def get_keys(node: NodeView, call: Call) -> Reply:
    """Return the public keys for JWT-SVIDs as a JWK set. The set is empty while JWT-SVIDs are turned off."""
    check_ca(node, call)
    issuer = (await fresh_state(node, call)).jwt or JWTIssuer()
    keys = ({**each, "alg": "RS256" if each["kty"] == "RSA" else "ES256"} for each in key_set(issuer.published, "sig"))
    return json_reply(node, call, KeySet(tuple(keys)), _CACHED)
