"""Handlers of the names and lifetimes that operators grant to services."""

from __future__ import annotations

from contextlib import suppress

from msgspec import UNSET, UnsetType
from msgspec.structs import asdict

from caserver.errors import InvalidRequest, Unavailable
from caserver.pki.spiffe import check_service_name
from caserver.server.acl.permissions import SERVICE_WRITE
from caserver.server.api import consent
from caserver.server.api.call import Call, NodeView, Reply, json_reply
from caserver.server.api.cas import cas_of
from caserver.server.api.documents.ca import UNMARSHAL, codes_of, decode
from caserver.server.api.documents.grants import (
    GrantChange,
    GrantedLeaf,
    GrantResult,
    GrantsRequest,
    ServiceGrant,
    ServiceGrants,
    read_ttl,
)
from caserver.server.api.freshness import fresh_state, reached
from caserver.server.api.handlers.connect_ca import check_ca
from caserver.server.authority.grants.claims import omitted_names
from caserver.server.operations.grants import AnyGrantChange, ChangeGrant, ChangeKeyGrant, Names, RenewLeaves
from caserver.server.operations.post_quantum import Consent
from caserver.server.replication.levels import require_level
from caserver.server.state.machine.claims import granted_services
from caserver.server.state.stored.level_numbers import MLDSA_LEVEL
from caserver.server.state.stored.login import HOST_METHOD
from caserver.server.state.views.leaf_contents import grant_for


async def list_services(node: NodeView, call: Call) -> Reply:
    """List the services that have their own DNS names, IP addresses, leaf lifetime or key type."""
    check_ca(node, call)
    state = await fresh_state(node, call)
    services = tuple(
        ServiceGrant.of(name, grant, key_type or UNSET) for name, (grant, key_type) in granted_services(state).items()
    )
    return json_reply(node, call, ServiceGrants(services, tuple(omitted_names(state))))


async def put_service(node: NodeView, call: Call) -> Reply:
    """Give DNS names, IP addresses, a shorter lifetime or a key type to the leaves of a service.

    A member that the body omits keeps its value.
    """
    call.options.only("plan", "cas", *consent.PARAMETERS)
    given = decode(call.text, GrantChange, UNMARSHAL)
    ttl = None if given.ttl is None else read_ttl(given.ttl)
    request: AnyGrantChange = ChangeGrant(call.tail, given.names, ttl, call.options.flag("plan"), _cas(node, call))
    if given.key_type is not None:
        require_level(node.log.state, node.log.leadership, MLDSA_LEVEL, "KeyType")
        request = _with_key_type(node, call, request, given.key_type)
    return await _changed(node, call, request)


async def delete_service(node: NodeView, call: Call) -> Reply:
    """Remove the DNS names, IP addresses, lifetime and key type that a service was given. It still gets leaves."""
    call.options.only("plan", "cas", *consent.PARAMETERS)
    request: AnyGrantChange = ChangeGrant(call.tail, Names((), ()), 0, call.options.flag("plan"), _cas(node, call))
    if node.log.state.level >= MLDSA_LEVEL:
        request = _with_key_type(node, call, request, "")
    return await _changed(node, call, request)


def _cas(node: NodeView, call: Call) -> int | UnsetType:
    return cas_of(node, call, "Checksum")


def _with_key_type(node: NodeView, call: Call, request: AnyGrantChange, key_type: str) -> ChangeKeyGrant:
    return ChangeKeyGrant(**asdict(request), key_type=key_type, consent=consent.consent_of(node, call) or Consent())


async def renew(node: NodeView, call: Call) -> Reply:
    """Make all holders of a service fetch a new leaf with a new key. The old leaves stay valid."""
    call.options.only("plan", "service")
    return await _changed(node, call, RenewLeaves(call.options.flags.get("service", ""), call.options.flag("plan")))


async def _changed(node: NodeView, call: Call, request: AnyGrantChange | RenewLeaves) -> Reply:
    check_ca(node, call)
    if not request.service:
        raise InvalidRequest("Must specify the service")
    check_service_name(request.service)
    answer = await consent.while_awaited(node, call, call.writer(node, request, call.tail), request)
    await reached(node, answer.index)
    grant = ServiceGrant.of(request.service, answer.grant, answer.key_type)
    result = GrantResult(grant, answer.effects, answer.warnings, codes_of(answer.effects), codes_of(answer.warnings))
    return json_reply(node, call, result)


async def read_grants(node: NodeView, call: Call) -> Reply:
    """Return the names and the lifetime that the caller's next leaves will have.

    The body names up to 100 services. The answer omits the services for which the caller lacks the permission.
    """
    check_ca(node, call)
    services = decode(call.text, GrantsRequest, UNMARSHAL).services
    for each in services:
        check_service_name(each)
    state, caller, host_id = await fresh_state(node, call), call.caller(node), ""
    allowed = await node.gate.covered(caller, [*map(SERVICE_WRITE.of, services)], operation="ReadGrants")
    with suppress(Unavailable):  # tokens cannot be checked, which does not matter while ACLs are off
        if (token := node.gate.token(caller)) and token.auth_method == HOST_METHOD:
            host_id = token.subject
    found = [
        GrantedLeaf.of(grant_for(state, service, datacenter=node.settings().datacenter, host_id=host_id))
        for service, is_allowed in zip(services, allowed, strict=True)
        if is_allowed
    ]
    return json_reply(node, call, found)
