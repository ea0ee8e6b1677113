"""Decides whether a service or a host may get the names that an operator has written. Pure functions."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence

from immutables import Map
from msgspec import UNSET
from msgspec.structs import replace

from caserver.common.note_codes import NoteCode
from caserver.common.notes import NO_NOTE, Note
from caserver.common.text.quoting import first_few, printable
from caserver.common.text.times import format_time
from caserver.errors import Conflict, InvalidConfig, InvalidRequest
from caserver.health.faults import Fault
from caserver.pki.certificates import load_certificate
from caserver.pki.dns_names import template_of
from caserver.pki.granted_names import (
    HOST_NAMES_MAX,
    NAMES_LENGTH_MAX,
    SERVICE_NAMES_MAX,
    general_name,
    is_address,
    read_address,
    read_dns_name,
)
from caserver.pki.java_crash import names_crash
from caserver.server.operations.grants import Names
from caserver.server.state.machine.claims import (
    FREED,
    GRANTED,
    NO_GRANT,
    NO_GRANTS,
    Owned,
    all_claims,
    grants_of,
    host_claims,
)
from caserver.server.state.machine.expiry import unexpired
from caserver.server.state.machine.grants_apply import other_owners, with_ended
from caserver.server.state.stored.login import Claim, Host
from caserver.server.state.stored.model import CAState, FreedName
from caserver.server.state.views.hosts import host_title
from caserver.server.state.views.leaf_contents import NameRules

_LISTED_MAX = 10  # names in a message
_SHARE = "add -shared (Shared) only if each may pose as the other"

_Split = Callable[[str], tuple[Sequence[str], str]]  # finds the services and the name in a text


def service_claims(state: CAState, service: str, former: Sequence[Claim], names: Names, now: int) -> tuple[Claim, ...]:
    """Return the claims of a service after a change; InvalidRequest or Conflict."""
    claims = _merged(former, names, lambda text: ([service], text), SERVICE_NAMES_MAX)
    if (length := sum(len(claim.name) for claim in claims)) > NAMES_LENGTH_MAX:
        raise InvalidRequest(
            f"the names and addresses of {service} have {length} characters together; give at most {NAMES_LENGTH_MAX}"
        )
    _check(state, claims, former, "", now)
    return claims


def with_claims(state: CAState, host: Host, names: Names, now: int) -> Host:
    """Return a host with these names, and without those of services that it has lost; InvalidRequest or Conflict."""
    allowed = {name for each in host.services for name in (each, f"{each}-sidecar-proxy")}

    def split(text: str) -> tuple[Sequence[str], str]:
        service, has_service, name = text.strip().rpartition("=")
        shown = printable(text[:100])
        if has_service and service not in allowed:
            raise InvalidRequest(f'"{shown}": the host has no such service; it has {", ".join(host.services)}')
        if not has_service and len(host.services) > 1 and not names.shared:
            remedy = f"name one, as in {host.services[0]}={shown}, or {_SHARE}"
            raise InvalidRequest(f'"{shown}": the host has several services; {remedy}')
        return [service] if has_service else host.services, name

    former = [each for each in host.claims or () if each.service in allowed]
    claims = _merged(former, names, split, HOST_NAMES_MAX)
    if claims and host.uses:
        raise InvalidRequest(
            "a join token for several hosts has no names; give them to each host with `caserver hosts update`, "
            "or to all with `caserver services set`"
        )
    _check(state, claims, host.claims or (), host.id, now)
    return replace(host, claims=claims or UNSET)


def require_claims_allowed(state: CAState, rules: NameRules) -> None:
    """Raise InvalidConfig if a change of the CA would take granted names out of leaves."""
    if not state.grants or rules == (present := NameRules.in_force(state)):
        return
    if faults := _faults(rules, (each for each in all_claims(state) if not present.fault(each[0]))):
        remedy = "remove these names first, with `caserver services set` or `caserver hosts update`"
        raise InvalidConfig("\n".join([f"the change would take granted names away; {remedy}", *faults]))


def omitted_names(state: CAState) -> list[str]:
    """Return why leaves lack some granted names."""
    return _faults(NameRules.in_force(state), all_claims(state)) if state.grants else []


class Omissions:
    """Reports granted names that leaves lack. After a change of some grants, it reads only those."""

    def __init__(self) -> None:
        self._version = (0, 0)
        self._rules: NameRules | None = None
        self._services, self._of_services = NO_GRANTS.services, 0  # the table that was counted, and the count
        self._hosts: object = None  # the same for hosts
        self._of_hosts = 0

    def faults(self, state: CAState) -> list[Fault]:
        """Return the fault without the names: everybody may read it."""
        if not state.grants:
            return []
        if (version := (state.roots_index, state.grants.index)) != self._version:
            self._count(state, NameRules.in_force(state))
            self._version = version
        count = self._of_services + self._of_hosts
        reason = f"LeafDNSNames or Name Constraints keep {count} of the granted names out of leaves"
        return [Fault("NamesOmitted", reason)] if count else []

    def _count(self, state: CAState, rules: NameRules) -> None:
        if rules != self._rules:
            self._rules, self._services, self._of_services, self._hosts = rules, NO_GRANTS.services, 0, None
        services = grants_of(state).services
        changed = GRANTED.changed_keys(self._services, services)
        for service in {*self._services, *services} if changed is None else changed:
            for sign, table in ((-1, self._services), (1, services)):
                self._of_services += sign * sum(bool(rules.fault(each)) for each in table.get(service, NO_GRANT).claims)
        self._services = services
        if (hosts := state.acl.lookup.claimed) is not self._hosts:
            self._hosts, self._of_hosts = hosts, sum(bool(rules.fault(each)) for each, _ in host_claims(state))


def template_warnings(state: CAState, new_domains: Collection[str], now: int) -> Iterator[Note]:
    """Warn if new templates give a service a name that earlier leaves of another one have."""
    for name in sorted({name for name, service in grants_of(state).freed if service}):
        label, _, domain = name.partition(".")
        if domain in new_domains and (use := _earlier_use(state, grants_of(state).freed, Claim(label, name), now)):
            yield Note(
                NoteCode.FORMER_OWNER_CAN_POSE,
                f"{use}, and can pose as {label} until then",
                name=name,
                service=use.value("service"),
                until=use.value("until"),
            )


def sharing_warnings(state: CAState, claims: Sequence[Claim], host_id: str, now: int) -> list[Note]:
    """Name the present and former owners of the shared names. One consent covers a whole command, also a mistyped name."""
    shared = [each for each in claims if each.shared]
    owners: defaultdict[str, set[str]] = defaultdict(set)
    for rival, host in other_owners(state, shared, host_id):
        owners[rival.name].add(_owner(rival, host))
    present = {
        Note(NoteCode.NAME_SHARED, f"{name} is shared with {first_few(sorted(each))}", name=name, owners=sorted(each))
        for name, each in owners.items()
    }
    for name in (name for name, count in Counter(each.name for each in claims).items() if count > 1):
        services = [each.service for each in claims if each.name == name]
        present.add(
            Note(
                NoteCode.NAME_SHARED_ON_HOST,
                f"{name} is shared by several services of the host: {first_few(services)}",
                name=name,
                services=services,
            )
        )
    former = {_earlier_use(state, grants_of(state).freed, each, now) for each in shared}
    return sorted(filter(None, present | former))


def address_warnings(state: CAState, claims: Iterable[Claim]) -> list[Note]:
    """Warn if Java can crash on a leaf with one of these addresses."""
    if not (addresses := [general_name(each.name) for each in claims if is_address(each.name)]):
        return []
    faults = names_crash(map(load_certificate, NameRules.in_force(state).constrained), addresses)
    return [Note(NoteCode.JAVA_CAN_CRASH, fault, reason=fault) for fault in faults]


def _faults(rules: NameRules, claims: Iterable[Owned]) -> list[str]:
    found = sorted(f"{_owner(*each)}: {fault}" for each in claims if (fault := rules.fault(each[0])))
    return found[:_LISTED_MAX] + ([f"and {len(found) - _LISTED_MAX} more"] if found[_LISTED_MAX:] else [])


def _merged(former: Sequence[Claim], names: Names, split: _Split, most: int) -> tuple[Claim, ...]:
    """Return the claims after a change, at most ``most`` for each service. A name that stays needs no second consent to be shared."""
    known = {(each.service, each.name): each for each in former}
    found = {each for each in former if (names.ip_addresses if is_address(each.name) else names.dns_names) is None}
    counts = Counter(each.service for each in found)
    for service, name in _read(names, split):
        claim = known.get((service, name)) or Claim(service, name, names.shared)
        counts[service] += claim not in found
        if counts[service] > most:
            raise InvalidRequest(f"{name} is one name too many for {service}; give at most {most}, with addresses")
        found.add(claim)
    return tuple(sorted(found))


def _read(names: Names, split: _Split) -> Iterator[tuple[str, str]]:
    for texts, read in ((names.dns_names, read_dns_name), (names.ip_addresses, read_address)):
        for services, text in map(split, dict.fromkeys(texts or ())):
            name = read(text)
            yield from ((service, name) for service in services)


def _check(state: CAState, claims: Sequence[Claim], former: Sequence[Claim], host_id: str, now: int) -> None:
    new = [each for each in claims if each not in former]
    for claim in new:
        if fault := NameRules.in_force(state).fault(claim):
            raise InvalidRequest(f"{fault}; choose a name in another domain or network")
    alone = {each.name: each for each in new if not each.shared}
    rivals = [(each, None) for each in claims if alone.get(each.name, each) != each]
    for rival, host in (*other_owners(state, alone.values(), host_id), *rivals):
        again = ", as when that machine joins again" if host and host_id else ""
        raise Conflict(f"{rival.name} belongs to {_owner(rival, host)}; remove it there, or {_SHARE}{again}")
    freed = with_ended(state, former, state.next_index).freed
    for claim in alone.values():
        if use := _earlier_use(state, freed, claim, now):
            raise Conflict(f"{use}; repeat this after that time, or {_SHARE}")


def _earlier_use(state: CAState, freed: Map[tuple[str, str], FreedName], claim: Claim, now: int) -> Note:
    """Say which other service may still have a name, from a former grant or template; empty if none does."""
    label, _, domain = claim.name.partition(".")
    keys = sorted((*FREED.find(freed, claim.name), *FREED.find(freed, template_of(domain))))
    for service, each in ((service or label, freed[name, service]) for name, service in keys):
        if service != claim.service and (until := _in_use_until(state, service, each, now)) > now:
            return Note(
                NoteCode.NAME_STILL_IN_USE,
                f"leaves of the service {service} may have {claim.name} until {format_time(until)}",
                name=claim.name,
                service=service,
                until=format_time(until),
            )
    return NO_NOTE


def _in_use_until(state: CAState, service: str, freed: FreedName, now: int) -> int:
    """Return when the last leaf expires that a service got before it lost a name. Those of a withdrawn root do not count."""
    is_cut = state.ledger.leaf_count < sum(root.live_leaves for root in state.roots)
    if is_cut or any(root.create_index < state.restored_index for root in state.roots):  # the ledger may lack leaves
        return freed.until
    batches = (each for each in unexpired(state.ledger, now) if each.index < freed.index and service in each.services)
    return max((each.not_after for each in batches), default=0)


def _owner(claim: Claim, host: Host | None) -> str:
    if host is None:
        return f"the service {claim.service}"
    return f"{claim.service} on the {'host' if host.expires_at is None else 'join token'} {host_title(host)}"
