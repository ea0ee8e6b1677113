"""Turns the JWT of a machine into a new host, on the leader."""

from __future__ import annotations

import hashlib
import re

from msgspec import UNSET

from caserver.common.text.quoting import printable
from caserver.pki.jws import NotVerified
from caserver.server.acl.machines.principals import Explained
from caserver.server.authority.access.jwt_check import Bearer, JWTCheck
from caserver.server.authority.access.limits import SERVICES_MAX
from caserver.server.operations.login import Join
from caserver.server.state.machine.removals import key_conflict
from caserver.server.state.stored.acl import ACLState, new_id
from caserver.server.state.stored.login import Host, Principal
from caserver.server.state.stored.model import CAState
from caserver.server.state.views.hosts import host_title

_METHOD_PART, _MACHINE_PART = 24, 64  # characters in the name of a host


def new_host(jwts: JWTCheck, state: CAState, request: Join, credential: bytes, now: int) -> Host | None:
    """Return the host that a key becomes with the JWT of a request; None if its proof alone decides. NotVerified.

    An agent also sends a JWT with the key that it finds at its start. That shows whether the key came with a copied disk.
    """
    if request.auth_method is UNSET or request.bearer is UNSET:
        return None
    known = state.acl.hosts.get(credential)
    try:
        bearer = jwts.bearer(state.acl, request.auth_method, request.bearer, now)
        if not bearer.method.config.machine_claim:
            raise Explained(f"the auth method {bearer.method.name} has no MachineClaim, so no machine can join with it")
    except NotVerified:
        if known is None:
            raise
        return None  # a host does not depend on its platform
    if known is None:
        return _host(state, bearer, credential, now)
    if _is_of_another_machine(known, bearer.principal):
        raise Explained(f"the key belongs to the host {host_title(known)}, which the JWT does not name")
    return None


def _is_of_another_machine(host: Host, principal: Principal) -> bool:
    """A JWT with another issuer or claim shows nothing: an operator may have changed the auth method."""
    own = host.principal
    return not own or ((own.issuer, own.claim) == (principal.issuer, principal.claim) and own.value != principal.value)


def _host(state: CAState, bearer: Bearer, credential: bytes, now: int) -> Host:
    services, principal = bearer.services(state), bearer.principal
    if len(services) > SERVICES_MAX:
        raise Explained(f"the binding rules give this machine {len(services)} services; the limit is {SERVICES_MAX}")
    # A repeated request gets the same ID.
    host_id = new_id(hashlib.sha256(principal.id.encode() + credential).digest()[:16])
    name = _name(state.acl, bearer.method.name, printable(principal.value), host_id)
    host = Host(host_id, "", services, credential, now, None, name=name, principal=principal)
    if conflict := key_conflict(state, credential, host):
        raise Explained(conflict)
    return host


def _name(acl: ACLState, method: str, machine: str, host_id: str) -> str:
    """Return a name such as ``aws-i-0abc``. The name of the method comes first, so that a machine cannot choose any name."""
    last = re.sub(r"[^A-Za-z0-9._-]+", "-", machine.rstrip("/").rpartition("/")[2])[-_MACHINE_PART:]
    name = f"{method.lstrip('-_')[:_METHOD_PART] or 'machine'}-{last}"
    return f"{name}-{host_id.partition('-')[0]}" if acl.hosts_named(name) else name
