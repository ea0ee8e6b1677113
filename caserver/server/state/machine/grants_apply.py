"""``apply`` for grants: who owns a name, and what a restore keeps.

An owner is a service, or one service of a host. A further owner needs a shared claim. The leader checks that first, to give
the reason; ``apply`` checks it again, because two requests can be decided at the same time.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator

from immutables import Map
from msgspec import UNSET
from msgspec.structs import replace

from caserver.pki.dns_names import template_of
from caserver.server.state.machine.claims import NO_GRANT, Owned, all_claims, grants_of
from caserver.server.state.machine.ledger import without
from caserver.server.state.machine.request_ids import refuse_duplicate, with_request
from caserver.server.state.stored.acl import with_hosts
from caserver.server.state.stored.commands import RenewService, SetServiceGrant
from caserver.server.state.stored.level_numbers import GRANTS_LEVEL
from caserver.server.state.stored.login import Claim, Host
from caserver.server.state.stored.model import CAState, FreedName, Grants, Index, RequestRecord
from caserver.server.state.stored.results import Applied, Reason, Refused, Result

RENEWALS_MAX = 1000  # services; the holders of one that is forgotten take new keys once more

Step = tuple[CAState, Result]


def other_owners(state: CAState, claims: Collection[Claim], host_id: str) -> Iterator[Owned]:
    """Yield the claims of other hosts and services to these names, in any order. ``host_id`` is empty for a service."""
    names, own = {each.name for each in claims}, () if host_id else {each.service for each in claims}
    for grant in grants_of(state).services.values() if names else ():
        yield from ((each, None) for each in grant.claims if each.name in names and each.service not in own)
    for name in names:
        for host in state.acl.hosts_in(state.acl.lookup.claimed.get(name, {})):
            yield from ((each, host) for each in host.claims or () if each.name == name and host.id != host_id)


def refuse_taken(state: CAState, claims: Iterable[Claim], former: Collection[Claim], host_id: str) -> Refused | None:
    """Refuse new claims to names that have an owner."""
    new = [each for each in claims if not each.shared and each not in former]
    return Refused(Reason.STALE_INDEX, "a name has another owner") if any(other_owners(state, new, host_id)) else None


def set_service_grant(state: CAState, command: SetServiceGrant) -> Step:
    """Replace the grant of a service."""
    grants, grant = grants_of(state), command.grant
    former = grants.services.get(command.service, NO_GRANT)
    refusal = refuse_duplicate(state, command.request_id) or refuse_taken(state, grant.claims, former.claims, "")
    if refusal is not None or former != command.former:
        return state, refusal or Refused(Reason.STALE_INDEX, "the grant has changed")
    services = grants.services.set(command.service, grant)
    changed = with_ended(state, {*former.claims} - {*grant.claims}, state.next_index)
    kept = services.delete(command.service) if grant == NO_GRANT else services
    return _applied(state, replace(changed, services=kept), command)


def renew_service(state: CAState, command: RenewService) -> Step:
    """Give the grants of a service another revision."""
    if (refusal := refuse_duplicate(state, command.request_id)) is not None:
        return state, refusal
    grants, index = grants_of(state), state.next_index
    renewals = _latest(grants.renewals.set(command.service, index))
    return _applied(state, replace(grants, renewals=renewals, index=index), command)


def with_host_change(state: CAState, former: Host | None, host: Host | None) -> CAState:
    """Return the state that knows of a new, changed or deleted host with names."""
    before, after = ({*(each.claims or ())} if each else set() for each in (former, host))
    if before == after:
        return state
    has_joined = former is not None and former.expires_at is None
    return replace(state, grants=with_ended(state, before - after if has_joined else (), state.next_index))


def with_freed_templates(before: CAState, after: CAState) -> CAState:
    """Return ``after``, which remembers the templates that LeafDNSNames has lost."""
    if after.level < GRANTS_LEVEL or before.configuration is None or after.configuration is None:
        return after
    lost = {*before.configuration.stored.effective.leaf_domains} - {*after.configuration.stored.effective.leaf_domains}
    ended = [Claim("", template_of(each)) for each in lost]
    return replace(after, grants=with_ended(after, ended, after.index)) if ended else after


def without_expired_names(state: CAState, now: int) -> CAState:
    """Forget the freed names that no valid leaf has."""
    grants = grants_of(state)
    over = [key for key, each in grants.freed.items() if each.until < now]
    return replace(state, grants=replace(grants, freed=without(grants.freed, over))) if over else state


def with_restored_grants(state: CAState, restored: CAState) -> CAState:
    """Return ``restored``, in which the services of this CA keep their present grants, as its hosts do.

    Clients may depend on those names by now. Other grants of the snapshot return, without names that others have got.
    """
    ours, theirs = grants_of(state), grants_of(restored)
    if not (state.grants and state.cluster_id == restored.cluster_id):
        return replace(restored, grants=restored.grants and replace(theirs, index=restored.index))
    present = {(claim, host.id if host else "") for claim, host in all_claims(state)}
    taken, freed_by = {claim.name for claim, _ in present}, Counter(name for name, _ in ours.freed)
    domains = state.configuration.stored.effective.leaf_domains if state.configuration else ()

    def is_free(claim: Claim) -> bool:
        label, _, domain = claim.name.partition(".")
        if label != claim.service and (domain in domains or template_of(domain) in freed_by):
            return False
        return claim.name not in taken and freed_by[claim.name] == ((claim.name, claim.service) in ours.freed)

    def kept(claims: Iterable[Claim], host_id: str) -> tuple[Claim, ...]:
        return tuple(each for each in claims if (each, host_id) in present or is_free(each))

    returned = {service: replace(each, claims=kept(each.claims, "")) for service, each in theirs.services.items()}
    services = Map({service: each for service, each in returned.items() if each != NO_GRANT}).update(ours.services)
    hosts = [each for each in restored.acl.hosts.values() if each.claims and kept(each.claims, each.id) != each.claims]
    acl = with_hosts(
        restored.acl, [replace(each, claims=kept(each.claims or (), each.id) or UNSET) for each in hosts], hosts
    )
    lost = [claim for claim, host in all_claims(state) if host and acl.host(host.id) is None]
    freed = theirs.freed.update(with_ended(state, lost, restored.index).freed)
    grants = Grants(services, _latest(theirs.renewals.update(ours.renewals)), freed, restored.index)
    return replace(restored, acl=acl, grants=grants)


def with_ended(state: CAState, ended: Iterable[Claim], index: Index) -> Grants:
    """Return the grants after a change in which some claims end."""
    grants = grants_of(state)
    freed = FreedName(index, max((root.leaf_not_after_max for root in state.roots), default=0))
    return replace(grants, freed=grants.freed.update({(each.name, each.service): freed for each in ended}), index=index)


def _latest(renewals: Map[str, int]) -> Map[str, int]:
    return without(renewals, sorted(renewals, key=lambda each: (renewals[each], each))[:-RENEWALS_MAX])


def _applied(state: CAState, grants: Grants, command: SetServiceGrant | RenewService) -> Step:
    requests = with_request(state, command.request_id, RequestRecord(command.at, grants.index, "granted"))
    return replace(state, index=grants.index, grants=grants, requests=requests), Applied(grants.index)
