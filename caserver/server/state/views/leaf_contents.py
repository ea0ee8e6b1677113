"""What a leaf contains. ``grant_for`` is the only place that decides it. Pure functions.

Step 5 of a leaf: check the request.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator
from functools import lru_cache
from ipaddress import ip_address

from cryptography import x509
from msgspec import Struct
from msgspec.json import encode
from msgspec.structs import replace

from caserver.common.text.fields import short_duration
from caserver.errors import InvalidCSR, InvalidRequest, NotInitialized
from caserver.pki.certificates import extension, load_certificate
from caserver.pki.chain import named
from caserver.pki.csr import KEY_POLICY
from caserver.pki.dns_names import common_name, dns_names, template_of
from caserver.pki.granted_names import by_kind, general_name
from caserver.pki.name_constraints import permits_name
from caserver.pki.post_quantum.parameters import name_of_key
from caserver.pki.spiffe import ServiceID
from caserver.server.state.machine.claims import NO_GRANT, Owned, all_claims, grants_of
from caserver.server.state.stored.login import Claim
from caserver.server.state.stored.model import CAState, Effective
from caserver.server.state.views.algorithms import Algorithms, leaf_key_type
from caserver.server.state.views.links import offered

TTL_MIN = 600  # seconds
OUTDATED = "outdated"  # revision of a leaf whose grant changed while it was issued; no grant has it


class LeafGrant(Struct, frozen=True):
    """Everything in a leaf but its key, serial number and issuer."""

    service: str
    uri: str
    dns_names: tuple[str, ...]
    ip_addresses: tuple[bytes, ...]  # 4 or 16 bytes each
    common_name: str  # empty: no subject
    ttl: int  # seconds
    revision: str  # as ``revision_for`` returns it
    key_type: str = ""  # the parameter set of ML-DSA that its key may have; a classical key is always allowed


class NameRules(Struct, frozen=True):
    """The limits that configuration and certificates of the CA put on granted names."""

    domains: tuple[str, ...]  # of LeafDNSNames
    constrained: tuple[str, ...]  # PEM of the CA certificates with Name Constraints

    @classmethod
    def of(cls, effective: Effective, pems: Iterable[str]) -> NameRules:
        """Return the rules for leaves that must verify with each of these CA certificates."""
        return cls(effective.leaf_domains, tuple(filter(_constraints, pems)))

    @classmethod
    def in_force(cls, state: CAState) -> NameRules:
        """Return the present rules. Former roots count, because a service may trust only one of them."""
        pems = [root.pem for root in state.roots]
        for root in state.roots:
            if any(map(_constraints, root.intermediates)):  # rare, and ``offered`` takes time
                pems += offered(state, root)
        return cls.of(settings_of(state), pems)

    def fault(self, claim: Claim) -> str:
        """Return why no leaf may have a name; empty if one may."""
        label, _, domain = claim.name.partition(".")
        if domain in self.domains and label != claim.service:
            return f"{claim.name} belongs to the service {label}, by {template_of(domain)} in LeafDNSNames"
        for pem in self.constrained:
            if (limits := _constraints(pem)) and not permits_name(limits, general_name(claim.name)):
                return f"the Name Constraints of {named(load_certificate(pem))} exclude {claim.name}"
        return ""


def grant_for(state: CAState, service: str, *, datacenter: str, host_id: str = "", ttl: int = 0) -> LeafGrant:
    """Return the content of a new leaf; NotInitialized before there is a CA.

    ``host_id`` names the caller only if nobody else gets the key. ``ttl`` is its wish, in seconds.
    """
    effective = settings_of(state)
    own, names = _own_part(state, service, host_id), dns_names(service, effective.leaf_domains)
    return LeafGrant(
        service,
        ServiceID(state.trust_domain or "", datacenter, service).uri,
        tuple(dict.fromkeys(names + own.dns_names)) if own.dns_names else names,
        own.ip_addresses,
        common_name(service, effective.subject_domain or ""),
        min(filter(None, (effective.leaf_ttl, own.ttl, ttl))),
        own.revision,
        own.key_type,
    )


def granted_names(state: CAState, service: str) -> Iterator[str]:
    """Yield the DNS names and IP addresses that an operator has granted to a service, without those of single hosts."""
    for claim in grants_of(state).services.get(service, NO_GRANT).claims:
        yield claim.name


def type_refusal(grant: LeafGrant, public_key: bytes) -> InvalidCSR | None:
    """Refuse an ML-DSA key that the grant lacks: no trial has shown that the peers of the service accept it."""
    if (name := name_of_key(public_key)) in {"", grant.key_type}:
        return None
    if grant.key_type:
        return InvalidCSR(
            f"the key of the CSR is {name}, but leaves of {grant.service} have {grant.key_type}; use that"
        )
    return InvalidCSR(
        f"unsupported key type in the CSR: leaves of {grant.service} have no ML-DSA keys; {KEY_POLICY}, "
        "or see: caserver help post-quantum"
    )


def for_own_key(grant: LeafGrant, public_key: bytes) -> LeafGrant:
    """Return the grant for a key that a server has generated. If that server lagged, the revision makes it ask again."""
    return grant if name_of_key(public_key) == grant.key_type else replace(grant, revision=OUTDATED)


def revision_for(state: CAState, service: str, host_id: str = "") -> str:
    """Return a text that changes when the holders of one service need new leaves. The CA epoch does that for all services."""
    return _own_part(state, service, host_id).revision


def grants_version(state: CAState) -> str:
    """Return a text that changes when any revision may have. A root that leaves can take its constraints along."""
    version, algorithms = f"{grants_of(state).index}.{len(NameRules.in_force(state).constrained)}", Algorithms.of(state)
    return f"{version}.{algorithms.root}.{algorithms.default}" if algorithms.root else version


def has_revisions(state: CAState) -> bool:
    """Return whether the leaves of any service may have a revision."""
    return bool(state.grants or leaf_key_type(state))


def omitted_claims(state: CAState) -> list[Owned]:
    """Return the granted names that leaves lack, because the rules have changed since."""
    rules = NameRules.in_force(state) if state.grants else None
    return [each for each in all_claims(state) if rules.fault(each[0])] if rules else []


def settings_of(state: CAState) -> Effective:
    """Return the settings in force; NotInitialized before there are any."""
    if state.configuration is None:
        raise NotInitialized.yet()
    return state.configuration.stored.effective


def check_ttl(seconds: float, key: str = "TTL") -> None:
    """Raise InvalidRequest for a lifetime that is too short; 0 means the default."""
    if seconds and seconds < TTL_MIN:
        raise InvalidRequest(f"{key}: {short_duration(seconds)} is too short; use at least {short_duration(TTL_MIN)}")


class _OwnPart(Struct, frozen=True):
    """The part of a grant that the configuration does not give to all services."""

    dns_names: tuple[str, ...] = ()
    ip_addresses: tuple[bytes, ...] = ()
    ttl: int = 0
    revision: str = ""
    key_type: str = ""


_NOTHING = _OwnPart()


def _own_part(state: CAState, service: str, host_id: str) -> _OwnPart:
    granted, key_type = _granted_part(state, service, host_id), leaf_key_type(state, service)
    return replace(granted, revision=f"{granted.revision}{key_type}", key_type=key_type) if key_type else granted


def _granted_part(state: CAState, service: str, host_id: str) -> _OwnPart:
    if not (grants := state.grants):
        return _NOTHING
    record, renewed = grants.services.get(service, NO_GRANT), grants.renewals.get(service, 0)
    claims = record.claims
    if host_id and (host := state.acl.host(host_id)) and host.claims:
        claims += tuple(each for each in host.claims if each.service == service)
    if not (claims or record.ttl or renewed):
        return _NOTHING
    return _decided(NameRules.in_force(state), claims, record.ttl, renewed)


@lru_cache(8192)  # more than the services that can have a grant
def _decided(rules: NameRules, claims: tuple[Claim, ...], ttl: int, renewed: int) -> _OwnPart:
    """Leave out names against the rules, which a restore can cause: one such name would make the whole leaf invalid."""
    usable = sorted({each.name for each in claims if not rules.fault(each)})
    names, addresses = by_kind(usable)
    revision = hashlib.sha256(encode((usable, ttl, renewed))).hexdigest()[:16]
    return _OwnPart(names, tuple(ip_address(each).packed for each in addresses), ttl, revision)


@lru_cache(256)
def _constraints(pem: str) -> x509.NameConstraints | None:
    return extension(load_certificate(pem), x509.NameConstraints)
