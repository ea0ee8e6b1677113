"""Bars on the names of hosts, which only ``invite -ensure`` obeys. Pure functions for ``apply``.

A playbook invites each host of its inventory that the cluster lacks. So without a bar, its next run would undo a revocation.
A name is barred whenever a joined host loses it, because a revocation may come too late to see the name: an operator deletes
all stolen hosts but one, and a thief may rename the stolen host.

These bars are in the same table as those of machines. So they are listed, ended and restored in the same way.
"""

from __future__ import annotations

from msgspec.structs import replace

from caserver.server.state.machine.removals import bars_of, removals_of, with_removals
from caserver.server.state.stored.commands import EnsureHost
from caserver.server.state.stored.level_numbers import NAME_BARS_LEVEL
from caserver.server.state.stored.login import Bar, Host, Principal
from caserver.server.state.stored.model import CAState
from caserver.server.state.stored.results import Reason, Refused

_UNKNOWN_HOST = "unknown"


def name_principal(name: str) -> Principal:
    """Return the key of the bar on a name. Names that differ only in case are the same."""
    return Principal("(host name)", "name", name.lower())


def bar_on_name(state: CAState, name: str) -> Bar | None:
    """Return the bar in force on this name, or on the machine that had it."""
    wanted = name.lower()
    found = (bar for bar in bars_of(state).values() if bar.readmitted_at is None and bar.name.lower() == wanted)
    return max(found, key=lambda bar: bar.at, default=None)


def has_lasting_name(state: CAState, host: Host) -> bool:
    """Return whether the state remembers the name of this host when the host loses it."""
    return state.level >= NAME_BARS_LEVEL and bool(host.name) and host.expires_at is None


def with_lost_name(state: CAState, host: Host, at: int, *, may_return: bool = False) -> CAState:
    """Bar the name that a host has lost. With ``may_return``, store an ended bar, which a revocation of the host renews."""
    if not (host.name and has_lasting_name(state, host)):
        return state
    principal = name_principal(host.name)
    known = bars_of(state).get(principal)
    if known is not None and known.readmitted_at is None:  # only a readmission ends it
        return _with_bars(state, {principal: replace(known, host_id=host.id)})
    return _with_bars(state, {principal: Bar(host.name, at, at if may_return else None, host.id)})


def with_revoked_names(state: CAState, host_id: str, at: int) -> CAState:
    """Bar all former names of a stolen host. An ended bar stays so if another host has joined with its name."""
    revoked = {
        principal: replace(bar, at=at, readmitted_at=None, is_revoked=True)
        for principal, bar in bars_of(state).items()
        if bar.host_id == host_id and (bar.readmitted_at is None or not is_in_use(state, bar.name))
    }
    return _with_bars(state, revoked) if revoked else state


def refuse_name(state: CAState, command: EnsureHost) -> Refused | None:
    """Check the name again: the leader may have decided before a revocation, or before another invitation with that name."""
    name = command.host.name or ""
    if bar_on_name(state, name) is not None:
        return Refused(Reason.STALE_INDEX, "the name is barred")
    if any(other.credential != command.former for other in state.acl.hosts_named(name)):
        return Refused(Reason.STALE_INDEX, "another host has the name")
    return None


def is_in_use(state: CAState, name: str) -> bool:
    """Return whether a host with this name has joined. An unused invitation does not count."""
    return any(host.expires_at is None for host in state.acl.hosts_named(name))


def with_named_bar(state: CAState, name: str, at: int) -> CAState:
    """Bar a name at the request of an operator, who knows of a host that the state does not."""
    known = bars_of(state).get(name_principal(name))
    host_id = known.host_id if known else _UNKNOWN_HOST
    return _with_bars(state, {name_principal(name): Bar(name, at, None, host_id, is_revoked=True)})


def _with_bars(state: CAState, bars: dict[Principal, Bar]) -> CAState:
    return with_removals(state, replace(removals_of(state), bars=bars_of(state).update(bars)))
