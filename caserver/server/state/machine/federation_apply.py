"""``apply`` for partners, and for the sequence number of the bundle that they get."""

from __future__ import annotations

from collections.abc import Collection
from typing import assert_never

from immutables import Map
from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from caserver.server.state.machine.request_ids import refuse_duplicate, with_request
from caserver.server.state.machine.restore_inputs import RestoreInputs
from caserver.server.state.stored.commands import (
    AddPartner,
    PartnerCommand,
    RaiseSequence,
    RefreshPartner,
    RemovePartner,
    SetPartnerServices,
)
from caserver.server.state.stored.federation import PARTNERS_MAX, BundleSequence, Federation, Partner
from caserver.server.state.stored.model import CAState, RequestRecord
from caserver.server.state.stored.results import Applied, Reason, Refused, Result

REMOVED_MAX = 1000  # trust domains
_NEW_SOURCE_LEVEL = 4  # the replacement of a caserver by another source counts as its removal
_PER_SECOND = 1_000_000  # no index rises faster, and JavaScript still reads the number exactly

Step = tuple[CAState, Result]


def partners_of(state: CAState) -> list[Partner]:
    """Return the partners, sorted by trust domain."""
    return [partner for _, partner in sorted(state.federation.partners.items())] if state.federation else []


def partner_named(state: CAState, trust_domain: str) -> Partner | None:
    """Return the partner with this trust domain."""
    return state.federation.partners.get(trust_domain) if state.federation else None


def is_same_source(present: Partner, authorities: Collection[str]) -> bool:
    """Return whether a caserver with these CAs of HTTPS may inherit the withdrawals that a partner has reported.

    Otherwise the former source may have been an impostor, who can report the roots of the real partner as withdrawn.
    """
    return present.remote is not None and set(present.remote.authorities).issubset(authorities)


def apply_partner(state: CAState, command: PartnerCommand) -> Step:
    """Return the state after the command of an operator, and the result."""
    if (refusal := refuse_duplicate(state, command.request_id)) is not None:
        return state, refusal
    is_new = isinstance(command, AddPartner) and not command.expect_added_at
    if is_new and (state.has_mldsa_root or (state.change and state.change.configuration.effective.wants_mldsa)):
        return state, Refused(Reason.STALE_INDEX, "a partner could not get the new ML-DSA root")
    changed = _changed(state.federation or Federation(), command, own=state.trust_domain, level=state.level)
    if isinstance(changed, Refused):
        return state, changed
    after = _published(state, changed)
    requests = with_request(state, command.request_id, RequestRecord(command.at, after.index, "changed"))
    return replace(after, requests=requests), Applied(after.index)


def _changed(before: Federation, command: PartnerCommand, *, own: str | None, level: int) -> Federation | Refused:
    domain = command.trust_domain
    present, removed_at = before.partners.get(domain), before.removed.get(domain, 0)
    if (present.added_at if present else 0) != command.expect_added_at:
        return Refused(Reason.STALE_INDEX, f"the partner {domain} was added or removed meanwhile")
    match command:
        case AddPartner(partner=partner):
            added_at = max(command.at, command.expect_added_at + 1, removed_at + 1)
            services = present.services if present and command.keeps_services else partner.services
            partners = before.partners.set(domain, replace(partner, services=services, added_at=added_at))
            if domain == own or len(partners) > PARTNERS_MAX:
                return Refused(Reason.INVALID, "this is the own trust domain, or there are too many partners")
            authorities = partner.remote.authorities if partner.remote else ()
            if level < _NEW_SOURCE_LEVEL or not (present and present.remote) or is_same_source(present, authorities):
                return replace(before, partners=partners)
            # A removal of the former source makes hosts forget what it has told them, and no backup brings it back.
            return Federation(partners, _latest({**before.removed, domain: present.added_at}))
        case SetPartnerServices() | RemovePartner():
            if present is None:
                return Refused(Reason.INVALID, f"there is no partner {domain}")
            if isinstance(command, SetPartnerServices):
                return replace(
                    before, partners=before.partners.set(domain, replace(present, services=command.services))
                )
            removed = _latest({**before.removed, domain: max(command.at, present.added_at)})
            return Federation(before.partners.delete(domain), removed)
        case _:
            assert_never(command)


def refresh_partner(state: CAState, command: RefreshPartner) -> Step:
    """Store the result of a fetch. Only other keys wake the hosts."""
    before = state.federation or Federation()
    present = before.partners.get(command.trust_domain)
    if present is None or present.added_at != command.expect_added_at:
        return state, Refused(Reason.STALE_INDEX, f"the partner {command.trust_domain} was replaced or removed")
    fetched = replace(present, bundle=command.bundle, remote=command.remote, is_from_backup=False)
    after, index = replace(before, partners=before.partners.set(command.trust_domain, fetched)), state.next_index
    old, new = ((each.bundle.roots, each.bundle.jwt_keys, each.is_from_backup) for each in (present, fetched))
    return replace(state, index=index, federation=after) if old == new else _published(state, after), Applied(index)


def raise_sequence(state: CAState, command: RaiseSequence) -> Step:
    """Put the sequence number above every one from before ``at``."""
    index = state.next_index
    return replace(state, index=index, sequence=BundleSequence(_base(command.at, state))), Applied(index)


def sequence_of(state: CAState) -> int | None:
    """Return ``spiffe_sequence``; None while it could be lower than an earlier one."""
    sequence = state.sequence or BundleSequence(0)
    return None if sequence.is_due else sequence.base + state.roots_index


def bundles_version(state: CAState) -> str:
    """Return a text that changes with the bundles for hosts; empty if there never were any."""
    indexes = [each.index for each in (state.federation, state.jwt) if each]
    return f"{state.sequence.base if state.sequence else 0}-{max(indexes)}" if indexes else ""


def restored_sequence(restore: RestoreInputs) -> BundleSequence:
    """Put the sequence number above those of both states. Partners refuse a bundle with a lower number."""
    return BundleSequence(_base(restore.now, restore.cluster, restore.snapshot), is_due=not restore.now)


def restored_federation(restore: RestoreInputs) -> Federation | UnsetType:
    """Return the present partners of the same CA, and those of the snapshot. A removed partner is not trusted again."""
    cluster, snapshot = restore.cluster, restore.snapshot
    if not (cluster.federation or snapshot.federation):
        return UNSET
    removed = dict((snapshot.federation or Federation()).removed)
    for domain, at in (cluster.federation or Federation()).removed.items():
        removed[domain] = max(at, removed.get(domain, 0))
    present = partners_of(cluster) if restore.is_same_ca else []
    saved = [replace(each, is_from_backup=True) for each in partners_of(snapshot)]
    partners = dict[str, Partner]()
    for each in (*present, *saved):  # a present partner wins, because its bundle is newer
        is_removed = each.added_at <= removed.get(each.trust_domain, 0)
        is_own = each.trust_domain == snapshot.trust_domain  # its roots could sign the identities of this cluster
        if not (is_removed or is_own) and len(partners) < PARTNERS_MAX:
            partners.setdefault(each.trust_domain, each)
    return Federation(Map(partners), _latest(removed), restore.index)


def without_reports(state: CAState) -> CAState:
    """Return the state without the sequence number of the bundle, and without the confirmations of partners.

    The leader updates both by itself. Such an update is no decision of an operator, and needs no new backup.
    """
    if not state.federation:
        return replace(state, sequence=UNSET)
    partners = {
        each.trust_domain: replace(each, remote=each.remote and replace(each.remote, confirmed=None))
        for each in partners_of(state)
    }
    return replace(state, sequence=UNSET, federation=replace(state.federation, partners=Map(partners)))


def _base(now: int, *states: CAState) -> int:
    return max([now * _PER_SECOND, *(each.sequence.base for each in states if each.sequence)])


def _latest(removed: dict[str, int]) -> Map[str, int]:
    return Map(sorted(removed.items(), key=lambda each: (each[1], each[0]))[-REMOVED_MAX:])


def _published(state: CAState, federation: Federation) -> CAState:
    """Return the next state. Hosts wait for the index of the roots."""
    index = state.next_index
    return replace(state, index=index, roots_index=index, federation=replace(federation, index=index))
