"""What the proofs of hosts show: keys that several machines use, and hosts that are silent. Pure functions.

A machine can lie about itself. So this finds accidents, such as an image that was made after the join. It grants nothing.
"""

from __future__ import annotations

from msgspec.structs import replace

from caserver.common.host_times import SILENT_AFTER
from caserver.server.state.stored.acl import ACLState
from caserver.server.state.stored.login import HOST_METHOD, Contact, Host

CONTACTS_MAX = 4  # of one host
_SETTLED_AFTER = 20 * 60  # seconds; the oldest valid token of a running agent is older than this


def with_contact(host: Host, new: Contact, *, remember: int, most: int = CONTACTS_MAX) -> tuple[Contact, ...]:
    """Return the contacts of a host after a proof. Other machines stay for ``remember`` seconds, while they may have leaves."""
    former = [each for each in host.contacts or () if 0 <= new.at - each.at <= remember]
    if (same := next((each for each in former if _is_same(each, new)), None)) is not None:
        former.remove(same)
        new = replace(new, first_at=same.first_at)
    apart = _apart((new, *former))
    # What looks like the time before a restart may be a running clone. That shows at its next proof.
    kept = [each for each in former if each in apart or new.at - each.at <= SILENT_AFTER]
    # The oldest stay: if many clones took turns in the list, none would be in it at its next proof.
    return new, *kept[max(0, len(kept) - most + 1) :]


def machines(host: Host) -> list[Contact]:
    """Return the latest contact of each machine that has used the key of a host, the latest first."""
    return _apart(host.contacts or ())


def is_shared(host: Host) -> bool:
    """Return whether several machines have used the key of a host."""
    return len(host.contacts or ()) > 1 and len(machines(host)) > 1


def are_told_apart(host: Host, places: int) -> bool:
    """Return whether each machine of a host has an address of its own, or one of the ``places`` from which its agents report.

    A full list of contacts may lack further machines.
    """
    known = machines(host)
    if len({machine.address for machine in known}) == len(known):
        return True
    return len({machine.disk for machine in known} - {""}) == len(known) <= min(places, CONTACTS_MAX - 1)


def has_joined_again(former: Host, new: Contact) -> bool:
    """Return whether a join comes from the only machine of a former host, and not from a clone."""
    known = machines(former)
    return len(known) == 1 and bool(new.disk) and known[0].disk == new.disk and _is_same(known[0], new)


def successors(acl: ACLState) -> dict[str, str]:
    """Return the present ID of each host whose machine has joined again, unless its former key was used since."""
    found = {}
    for host in acl.hosts.values():
        if host.follows and (former := acl.hosts.get(host.follows[0])) and former.proved_at == host.follows[1]:
            found[former.id] = host.id
    for first, last in found.items():
        seen, latest = {first}, last
        while latest in found and latest not in seen:
            seen.add(latest)
            latest = found[latest]
        found[first] = latest
    return found


def _is_same(one: Contact, other: Contact) -> bool:
    if _has_other_disk(one, other):
        return False
    return one.boot == other.boot if one.boot and other.boot else one.address == other.address


def _has_other_disk(one: Contact, other: Contact) -> bool:
    return bool(one.disk and other.disk) and one.disk != other.disk


def _apart(contacts: tuple[Contact, ...]) -> list[Contact]:
    """Leave out a contact that a later one has followed on the same disk, as after a restart."""
    found: list[Contact] = []
    for each in contacts:
        if all(_has_other_disk(each, later) or each.at > later.first_at for later in found):
            found.append(each)
    return found


def is_silent(host: Host, now: int) -> bool:
    """Return whether a host should be running, and has missed its last proof."""
    return host.is_present and now - host.proved_at > SILENT_AFTER


def silence_doubt(acl: ACLState, now: int) -> str:
    """Return why silent hosts may be running; empty if another host shows that they could have logged in.

    After an outage, a restore or a jump of the clock, all hosts look silent. A valid token of some age rules these out.
    """
    for token in acl.tokens.values():
        if token.auth_method == HOST_METHOD and token.created_at + _SETTLED_AFTER <= now and not token.is_expired(now):
            return ""
    return (
        "no host has logged in between 20 and 60 minutes ago, so the servers may have been down or unreachable, "
        "or their clock may be wrong"
    )
