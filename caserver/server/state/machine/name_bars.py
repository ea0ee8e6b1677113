"""Bars on the names of hosts, which only ``invite -ensure`` obeys. Pure functions for ``apply``.

A playbook invites each host of its inventory that the cluster lacks. So without a bar, its next run would undo a revocation.
A name is barred whenever a joined host loses it, because a revocation may come too late to see the name: an operator deletes
all stolen hosts but one, and a thief may rename the stolen host.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from caserver.server.state.machine.removals import bar_host, bars_of, name_bars_of, removals_of, with_removals
from caserver.server.state.machine.request_ids import refuse_duplicate, with_request
from caserver.server.state.stored.acl import with_hosts
from caserver.server.state.stored.commands import EnsureHost
from caserver.server.state.stored.level_numbers import NAME_BARS_LEVEL
from caserver.server.state.stored.login import Bar, Host
from caserver.server.state.stored.model import CAState, RequestRecord
from caserver.server.state.stored.name_bar import NameBar, SetNameBar
from caserver.server.state.stored.results import Applied, Reason, Refused, Result


def bar_on_name(state: CAState, name: str) -> NameBar | Bar | None:
    """Return the bar in force on this name, or on the machine that had it."""
    wanted = name.lower()
    own = name_bars_of(state).get(wanted)
    if own is not None and own.readmitted_at is None:
        return own
    machines = (bar for bar in bars_of(state).values() if bar.readmitted_at is None and bar.name.lower() == wanted)
    return max(machines, key=lambda bar: bar.at, default=None)


def has_lasting_name(state: CAState, host: Host) -> bool:
    """Return whether the state remembers the name of this host when the host loses it."""
    return state.level >= NAME_BARS_LEVEL and bool(host.name) and host.expires_at is None


def with_lost_name(state: CAState, host: Host, at: int, *, may_return: bool = False) -> CAState:
    """Bar the name that a host has lost. With ``may_return``, store an ended bar, which a revocation of the host renews."""
    if not (host.name and has_lasting_name(state, host)):
        return state
    known = name_bars_of(state).get(host.name.lower())
    if known is not None and known.readmitted_at is None:  # only a readmission ends it
        return _with_bars(state, [replace(known, host_id=host.id)])
    return _with_bars(state, [NameBar(host.name, at, host.id, readmitted_at=at if may_return else None)])


def with_revoked_names(state: CAState, host_id: str, at: int) -> CAState:
    """Bar all former names of a stolen host, and end its ``ways_back``."""
    revoked = [NameBar(bar.name, at, host_id, is_revoked=True) for bar in _former_names(state, host_id)]
    for join_token in ways_back(state, host_id):
        state = bar_host(replace(state, acl=with_hosts(state.acl, gone=[join_token])), join_token)
    return _with_bars(state, revoked) if revoked else state


def ways_back(state: CAState, host_id: str) -> list[Host]:
    """Return the unused join tokens for the freed names of a host. A playbook may have sent them to its machine."""
    freed = (bar.name for bar in _former_names(state, host_id) if bar.readmitted_at is not None)
    return [host for name in sorted(freed) for host in state.acl.hosts_named(name) if not host.uses]


def _former_names(state: CAState, host_id: str) -> list[NameBar]:
    """Return the bars on the names that a host has lost, except for freed names with which another host has joined."""
    bars = (bar for bar in name_bars_of(state).values() if bar.host_id == host_id)
    return [bar for bar in bars if bar.readmitted_at is None or not is_in_use(state, bar.name)]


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


def apply_name_bar(state: CAState, command: SetNameBar) -> tuple[CAState, Result]:
    """Set or end a bar at the request of an operator, who may know of a host that the state does not."""
    known = name_bars_of(state).get(command.name.lower())
    if (refusal := refuse_duplicate(state, command.request_id)) is not None:
        return state, refusal
    if command.is_barred and state.acl.hosts_named(command.name):  # a bar alone would leave the thief that host
        return state, Refused(Reason.STALE_INDEX, "a host has the name")
    if command.is_barred:
        bar = NameBar(command.name, command.at, known.host_id if known else "", is_revoked=True)
    elif known is None:
        return state, Refused(Reason.NO_SUCH_LOGIN, command.name)
    else:
        bar = replace(known, readmitted_at=command.at)
    index = state.next_index
    requests = with_request(state, command.request_id, RequestRecord(command.at, index, bar.id))
    after = _with_bars(state, [bar])
    return replace(after, index=index, acl=replace(after.acl, index=index), requests=requests), Applied(index)


def _with_bars(state: CAState, bars: Iterable[NameBar]) -> CAState:
    names = name_bars_of(state).update({bar.name.lower(): bar for bar in bars})
    return with_removals(state, replace(removals_of(state), name_bars=names))
