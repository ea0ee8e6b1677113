"""``apply`` for grants: who owns a name, and what a restore keeps.

An owner is a service, or one service of a host. A further owner needs a shared claim. The leader checks that first, to give
the reason; ``apply`` checks it again, because two requests can be decided at the same time.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator

from immutables import Map
from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from caserver.pki.dns_names import template_of
from caserver.server.state.machine.claims import FREED, GRANTED, NO_GRANT, Owned, all_claims, grants_of, key_types_of
from caserver.server.state.machine.ledger import without
from caserver.server.state.machine.request_ids import refuse_duplicate, with_request
from caserver.server.state.machine.restore_inputs import RestoreInputs
from caserver.server.state.stored.acl import ACLState, with_hosts
from caserver.server.state.stored.commands import RenewService, SetKeyGrant, SetServiceGrant
from caserver.server.state.stored.level_numbers import GRANTS_LEVEL
from caserver.server.state.stored.login import Claim, Host
from caserver.server.state.stored.model import CAState, FreedName, Grants, Index, RequestRecord
from caserver.server.state.stored.results import Applied, Reason, Refused, Result

RENEWALS_MAX = 1000  # services; the holders of one that is forgotten take new keys once more

Step = tuple[CAState, Result]


def other_owners(state: CAState, claims: Collection[Claim], host_id: str) -> Iterator[Owned]:
    """Yield the claims of other hosts and services to these names, in any order. ``host_id`` is empty for a service."""
    names, own = {each.name for each in claims}, () if host_id else {each.service for each in claims}
    services = grants_of(state).services
    for name in names:
        for grant in map(services.__getitem__, GRANTED.find(services, name)):
            yield from ((each, None) for each in grant.claims if each.name == name and each.service not in own)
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
    if isinstance(command, SetKeyGrant):
        others = without(key_types_of(grants), [command.service] if command.service in key_types_of(grants) else [])
        key_types = others.set(command.service, command.key_type) if command.key_type else others
        changed = replace(changed, key_types=key_types or UNSET)
    kept = services.delete(command.service) if grant == NO_GRANT else services
    return _applied(state, replace(changed, services=GRANTED.follow(grants.services, kept, [command.service])), command)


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
    if not over:
        return state
    return replace(state, grants=replace(grants, freed=FREED.follow(grants.freed, without(grants.freed, over), over)))


class _PresentNames:
    """Decides which claims of a snapshot return. A restore must not give a second owner leaves with the same name."""

    def __init__(self, cluster: CAState) -> None:
        self._claims = {(claim, host.id if host else "") for claim, host in all_claims(cluster)}
        self._taken = {claim.name for claim, _ in self._claims}
        self._domains = cluster.configuration.stored.effective.leaf_domains if cluster.configuration else ()
        self._former_owners: dict[str, set[str]] = {}  # name -> services whose valid leaves may still have it
        for name, service in grants_of(cluster).freed:
            self._former_owners.setdefault(name, set()).add(service)

    def allowed(self, claims: Iterable[Claim], host_id: str) -> tuple[Claim, ...]:
        """Return the claims that their owner still has, or whose names are free. ``host_id`` is empty for a service."""
        return tuple(each for each in claims if (each, host_id) in self._claims or self._is_free(each))

    def _is_free(self, claim: Claim) -> bool:
        if claim.name in self._taken:
            return False
        # LeafDNSNames gives each service the name SERVICE.DOMAIN. Earlier leaves keep it after the domain is removed.
        label, _, domain = claim.name.partition(".")
        is_from_template = domain in self._domains or template_of(domain) in self._former_owners
        if is_from_template and label != claim.service:
            return False
        return self._former_owners.get(claim.name, set()) <= {claim.service}


def _keeps_grants(restore: RestoreInputs) -> bool:
    """Return whether the cluster has granted names under the restored CA. Clients may depend on those names by now."""
    return bool(restore.cluster.grants) and restore.is_same_ca


def without_taken_names(acl: ACLState, restore: RestoreInputs) -> ACLState:
    """Return the restored ``acl``, in which no host has a name that the cluster has given to another owner."""
    if not _keeps_grants(restore):
        return acl
    names = _PresentNames(restore.cluster)
    new, gone = [], []
    for host in acl.hosts.values():
        if host.claims and (allowed := names.allowed(host.claims, host.id)) != host.claims:
            new.append(replace(host, claims=allowed or UNSET))
            gone.append(host)
    return with_hosts(acl, new, gone)


def restored_grants(restore: RestoreInputs) -> Grants | UnsetType:
    """Keep the present grants of the same CA. Other grants of the snapshot return, without names that others have got."""
    cluster, snapshot = restore.cluster, restore.snapshot
    present, saved = grants_of(cluster), grants_of(snapshot)
    if not _keeps_grants(restore):
        return replace(saved, index=restore.index) if snapshot.grants else UNSET
    names = _PresentNames(cluster)
    returning = {}
    for service, grant in saved.services.items():
        allowed = replace(grant, claims=names.allowed(grant.claims, ""))
        if allowed != NO_GRANT:
            returning[service] = allowed
    # A host that the restore removes still has valid leaves with its names.
    ended = [claim for claim, host in all_claims(cluster) if host and restore.result.acl.host(host.id) is None]
    return Grants(
        services=Map(returning).update(present.services),
        renewals=_latest(saved.renewals.update(present.renewals)),
        freed=saved.freed.update(with_ended(cluster, ended, restore.index).freed),
        index=restore.index,
        key_types=present.key_types,  # a type that an operator has given up would return without a trial
    )


def with_ended(state: CAState, ended: Iterable[Claim], index: Index) -> Grants:
    """Return the grants after a change in which some claims end."""
    grants = grants_of(state)
    freed = FreedName(index, max((root.leaf_not_after_max for root in state.roots), default=0))
    rows = {(each.name, each.service): freed for each in ended}
    table = FREED.follow(grants.freed, grants.freed.update(rows), rows) if rows else grants.freed
    return replace(grants, freed=table, index=index)


def _latest(renewals: Map[str, int]) -> Map[str, int]:
    return without(renewals, sorted(renewals, key=lambda each: (renewals[each], each))[:-RENEWALS_MAX])


def _applied(state: CAState, grants: Grants, command: SetServiceGrant | RenewService) -> Step:
    requests = with_request(state, command.request_id, RequestRecord(command.at, grants.index, "granted"))
    return replace(state, index=grants.index, grants=grants, requests=requests), Applied(grants.index)
