"""Finds the granted names in a state. They are stored with their service, or with a host."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from immutables import Map

from caserver.server.state.machine.indexes import NameIndex
from caserver.server.state.stored.login import Claim, Host
from caserver.server.state.stored.model import CAState, FreedName, Grants, ServiceGrant

NO_GRANTS, NO_GRANT = Grants(), ServiceGrant()
_NO_KEY_TYPES: Map[str, str] = Map()
Owned = tuple[Claim, Host | None]  # None: all holders of the service get the name
GRANTED = NameIndex[str, ServiceGrant](lambda _, grant: (each.name for each in grant.claims))  # ``Grants.services``
FREED = NameIndex[tuple[str, str], FreedName](lambda key, _: key[:1])  # ``Grants.freed``


def all_claims(state: CAState) -> Iterator[Owned]:
    """Yield every granted name, in any order."""
    yield from ((claim, None) for grant in grants_of(state).services.values() for claim in grant.claims)
    yield from host_claims(state)


def host_claims(state: CAState) -> Iterator[Owned]:
    """Yield the names that are granted to hosts, in any order."""
    hosts = state.acl.hosts_in({key for group in state.acl.lookup.claimed.values() for key in group})
    yield from ((claim, host) for host in hosts for claim in host.claims or ())


def changed_services(before: Grants, after: Grants) -> set[str] | None:
    """Return the services whose grant was changed, or whose holders were told to take new keys; None if any may be."""
    if (granted := GRANTED.changed_keys(before.services, after.services)) is None:
        return None
    return {
        *granted,
        *_differing(before.renewals, after.renewals),
        *_differing(key_types_of(before), key_types_of(after)),
    }


def _differing(old: Mapping[str, object], new: Mapping[str, object]) -> list[str]:
    return [] if old is new else [each for each in {*old, *new} if old.get(each) != new.get(each)]


def key_types_of(grants: Grants) -> Map[str, str]:
    """Return the services that have their own type of leaf keys."""
    return grants.key_types or _NO_KEY_TYPES


def grants_of(state: CAState) -> Grants:
    """Return the grants, also of a state that has never had one."""
    return state.grants or NO_GRANTS


def granted_services(state: CAState) -> dict[str, tuple[ServiceGrant, str]]:
    """Return the grant and the key type of each service that has one of them, sorted by name."""
    services, key_types = grants_of(state).services, key_types_of(grants_of(state))
    return {name: (services.get(name, NO_GRANT), key_types.get(name, "")) for name in sorted({*services, *key_types})}
