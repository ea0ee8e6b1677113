"""Finds the granted names in a state. They are stored with their service, or with a host."""

from __future__ import annotations

from collections.abc import Iterator

from caserver.server.state.stored.login import Claim, Host
from caserver.server.state.stored.model import CAState, Grants, ServiceGrant

NO_GRANTS, NO_GRANT = Grants(), ServiceGrant()
Owned = tuple[Claim, Host | None]  # None: all holders of the service get the name


def all_claims(state: CAState) -> Iterator[Owned]:
    """Yield every granted name, in any order."""
    yield from ((claim, None) for grant in grants_of(state).services.values() for claim in grant.claims)
    hosts = state.acl.hosts_in({key for group in state.acl.lookup.claimed.values() for key in group})
    yield from ((claim, host) for host in hosts for claim in host.claims or ())


def grants_of(state: CAState) -> Grants:
    """Return the grants, also of a state that has never had one."""
    return state.grants or NO_GRANTS
