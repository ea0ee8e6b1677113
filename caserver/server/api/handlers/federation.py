"""Handlers of federation: partners for operators, bundles for hosts, and the offer for other caservers."""

from __future__ import annotations

import re

from msgspec.structs import replace

from caserver.common.environment import epoch_seconds
from caserver.common.join_string import is_server
from caserver.errors import InvalidQuery, InvalidRequest
from caserver.pki.bundle_list import NAME_LENGTH, WITHDRAWALS_MAX, BundleList, ForeignBundle
from caserver.pki.partner_string import PartnerString, parse_partner
from caserver.server.acl.permissions import SERVICE_WRITE
from caserver.server.api.call import Call, NodeView, Reply, json_reply
from caserver.server.api.documents.ca import UNMARSHAL, codes_of, decode
from caserver.server.api.documents.federation import (
    BundlesRequest,
    Partner,
    PartnerChange,
    PartnerRequest,
    PartnerResult,
    Partners,
)
from caserver.server.api.freshness import initialized, reached
from caserver.server.api.handlers.connect_ca import check_ca, https_servers
from caserver.server.authority.federation.offers import SignedOffer, offer_of
from caserver.server.operations.federation import ChangePartner, Federate, Fetched, ReadPartners
from caserver.server.replication.levels import require_level
from caserver.server.state.machine.federation_apply import bundles_version, partner_named, partners_of
from caserver.server.state.stored.federation import Endpoint, Federation, Remote
from caserver.server.state.stored.level_numbers import FEDERATION_LEVEL
from caserver.server.state.stored.model import CAState

_PARAMETER_MAX = 255  # characters of a nonce or a trust domain
# After a change, all hosts ask at once. Their answers name other services, but must share the memory of roots and keys.
_AROUND_KEYS = re.compile(rb'("(?:Roots|AddedAt)":)')


async def list_partners(node: NodeView, call: Call) -> Reply:
    """List the partners, and say whether the latest fetch of each partner's roots worked.

    The answer also has the partner string of this cluster.
    """
    check_ca(node, call)
    state, fetched = await initialized(node, call), dict[str, Fetched]()
    if state.federation and not call.options.stale:
        answer = await node.leader.execute(call.caller(node), ReadPartners())
        await reached(node, answer.index)
        state, fetched = node.log.state, answer.fetched
    partners = (Partner.of(each, state, fetched.get(each.trust_domain, Fetched())) for each in partners_of(state))
    return json_reply(node, call, Partners(_own_string(node, state), tuple(partners)))


def _own_string(node: NodeView, state: CAState) -> str:
    servers = https_servers(node)
    return (
        str(PartnerString(state.trust_domain, servers, node.https_ca.fingerprints))
        if state.trust_domain and servers
        else ""
    )


async def add_partner(node: NodeView, call: Call) -> Reply:
    """Add a partner: fetch the roots of another trust domain, and give them to the services that you name."""
    call.options.only()
    return await _changed(node, call, _federate(decode(call.text, PartnerRequest, UNMARSHAL)))


def _federate(given: PartnerRequest) -> Federate:
    if not given.string:
        if not given.trust_domain or given.profile in (None, "caserver"):
            raise InvalidRequest("give the String of another caserver, or a TrustDomain with its Profile")
        endpoint = Endpoint(
            given.profile or "file", (given.url,) if given.url else (), given.endpoint_id, given.endpoint_ca
        )
        domain = given.trust_domain.lower().removeprefix("spiffe://")
        return Federate(domain, endpoint, given.services, bundle=given.bundle, replace=given.replace)
    if any((given.trust_domain, given.profile, given.url, given.endpoint_id, given.endpoint_ca, given.bundle)):
        raise InvalidRequest("a partner string has trust domain, servers and CAs; give it only with the services")
    try:
        found = parse_partner(given.string)
    except ValueError as exc:
        raise InvalidRequest(f"the text {exc}; copy the whole line of `caserver partners string`") from None
    if not all(map(is_server, found.servers)):
        raise InvalidRequest("the partner string has a server that is not HOST:PORT; ask for another one")
    endpoint = Endpoint("caserver", tuple(f"https://{each}" for each in found.servers))
    return Federate(found.trust_domain, endpoint, given.services, found.fingerprints, replace=given.replace)


async def put_partner(node: NodeView, call: Call) -> Reply:
    """Replace the list of services that get the roots of a partner."""
    call.options.only()
    return await _changed(node, call, ChangePartner(call.tail, decode(call.text, PartnerChange, UNMARSHAL).services))


async def delete_partner(node: NodeView, call: Call) -> Reply:
    """Remove a partner. Services reject the partner's leaves as soon as they have loaded the change."""
    call.options.only()
    return await _changed(node, call, ChangePartner(call.tail, None))


async def _changed(node: NodeView, call: Call, request: Federate | ChangePartner) -> Reply:
    check_ca(node, call)
    require_level(node.log.state, node.log.leadership, FEDERATION_LEVEL, "federation")
    answer = await node.leader.execute(call.writer(node, request, call.tail), request)
    await reached(node, answer.index)
    state = node.log.state
    if (partner := partner_named(state, request.trust_domain)) is None:
        return json_reply(node, call, PartnerResult(answer.warnings, codes_of(answer.warnings)))
    fetched = Fetched(epoch_seconds(node.clock) if isinstance(request, Federate) and partner.endpoint.urls else 0)
    return json_reply(
        node, call, PartnerResult(answer.warnings, codes_of(answer.warnings), Partner.of(partner, state, fetched))
    )


def _latest_withdrawals(remote: Remote) -> dict[str, int]:
    return {name[:NAME_LENGTH]: count for name, count in remote.withdrawals[-WITHDRAWALS_MAX:]}


async def read_bundles(node: NodeView, call: Call) -> Reply:
    """Return the public keys for JWT-SVIDs, and the roots of the partners of the services that you name.

    ``Services`` needs ``service:write``. A caller without that permission learns only of the trust domains that it
    names in ``Known``. So a host without a token still drops a withdrawn root.
    """
    check_ca(node, call)
    given = decode(call.text, BundlesRequest, UNMARSHAL)
    state, caller = await initialized(node, call), call.caller(node)
    asked, known = set(given.services), set(given.known)
    allowed = {each for each in asked if node.gate.allows(caller, SERVICE_WRITE.of(each))}
    partners = (
        ForeignBundle(
            trust_domain=each.trust_domain,
            services=tuple(name for name in each.services if name in asked),
            roots=each.bundle.roots,
            jwt_keys=each.bundle.jwt_keys,
            added_at=each.added_at,
            is_from_backup=each.is_from_backup,
            withdrawals=None if each.remote is None else _latest_withdrawals(each.remote),
        )
        for each in partners_of(state)
        if each.trust_domain in known or not allowed.isdisjoint(each.services)
    )
    document = BundleList(
        version=bundles_version(state),
        trust_domain=state.trust_domain or "",
        jwt_keys=state.jwt.published if state.jwt else (),
        partners=tuple(partners),
        removed={
            domain: at for domain, at in sorted((state.federation or Federation()).removed.items()) if domain in known
        },
        refused=tuple(sorted(asked - allowed)),
    )
    return replace(json_reply(node, call, document), cuts=_AROUND_KEYS)


async def get_offer(node: NodeView, call: Call) -> Reply:
    """Return this cluster's roots to a partner that also runs caserver, signed by the CA of HTTPS.

    The signatures also cover ``?nonce=``.
    """
    check_ca(node, call)
    # Anybody on the way can add ?stale, and a server that is cut off must not sign old roots.
    call = replace(call, options=replace(call.options, stale=False))
    nonce, asker = (call.options.flags.get(each, "") for each in ("nonce", "partner"))
    if max(len(nonce), len(asker)) > _PARAMETER_MAX:
        raise InvalidQuery(f"Invalid nonce or partner; each has at most {_PARAMETER_MAX} characters")
    offer = offer_of(await initialized(node, call), asker, https_servers(node))
    node.receipts.note_offer_read()
    return json_reply(node, call, SignedOffer(offer, node.https_ca.listed(nonce, offer)))
