"""Hosts that a restore has lost, and whose agents still call: how they are recorded, and when they count. Pure functions.

A host that has joined after the backup is in no state and no ledger of a new cluster. ``lost_calls`` checks its proof, and notes a
contact. Such a host is no holder and blocks nothing, because it may have been revoked after the backup. It only causes a warning.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from math import inf

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.common.text.quoting import first_few
from caserver.health.lost_hosts import LostHost
from caserver.server.holders.contacts import WITHOUT_TOKEN, ContactRecord
from caserver.server.state.machine.removals import is_deleted_key, removals_of
from caserver.server.state.stored.login import Host
from caserver.server.state.stored.model import CAState
from caserver.server.state.views.contacts import successors

# No caller has this name. So every release ignores these records in its counts, and in a full table they displace only each other.
HOLDER = "lost host"
NOTED_EVERY = 20  # least seconds between two records of one host at one server
SILENT_AFTER = 120  # seconds; an agent repeats a refused login at least every 30 s
_IN_FLIGHT = 5  # seconds after a new join in which a login with the former key may still arrive
_NAMED_MAX = 10


class LostCall(Struct, frozen=True):
    """The latest call with the key of a lost host. ``ContactRecord.run`` has it as JSON, so no record needs a new member."""

    key: bytes  # as ``Host.credential``
    services: tuple[str, ...]  # of its proven leaves
    not_after: int  # of the last of them
    host_id: str = ""  # if the servers know whose leaves they are, as after a restore into a running cluster
    address: str = ""
    label: str = ""  # this and the next one are as in ``Contact``, and only claims of the machine
    disk: str = ""
    at: int = 0  # epoch seconds
    successor: str = ""  # ID of the host as which its machine has joined again; that host may be deleted by now

    @property
    def text(self) -> str:
        """The form in a record."""
        return msgspec.json.encode(self).decode()


def reporter_of(key: bytes) -> str:
    """Return the ``ContactRecord.reporter`` of a lost host."""
    return f"{WITHOUT_TOKEN}key {key.hex()}"


def latest_calls(contacts: Iterable[ContactRecord]) -> list[LostCall]:
    """Return the latest call with each key, at any server."""
    records = sorted((record for record in contacts if record.holder == HOLDER), key=lambda record: record.at)
    latest = {record.reporter: record for record in records}
    return [msgspec.json.decode(record.run, type=LostCall) for record in latest.values()]


def is_lost(state: CAState, key: bytes, host_id: str = "") -> bool:
    """Return whether a host is neither present nor deleted. Nobody must be advised to join a revoked machine again."""
    is_known = key in state.acl.hosts or (bool(host_id) and state.acl.host(host_id) is not None)
    return not (is_known or is_deleted_key(state, key) or host_id in removals_of(state).hosts)


def rejoined(state: CAState, calls: Collection[LostCall]) -> dict[str, str]:
    """Return the present ID of each lost host whose machine has joined again, like ``successors``.

    A join from another disk does not count. It comes from a clone, and the programs of the original may still run.
    The link outlasts the new host. Otherwise its revocation would wait for the former ID of the stolen machine.
    """
    found = {
        call.host_id: host.id
        for call, host in _joins(state, [call for call in calls if call.host_id and call.disk]).items()
        if is_lost(state, call.key, call.host_id) and any(each.disk == call.disk for each in host.contacts or ())
    }
    deleted = removals_of(state).hosts
    linked = (call for call in calls if call.successor)
    found |= {
        call.host_id: call.successor for call in linked if call.successor in deleted or state.acl.host(call.successor)
    }
    later = successors(state.acl) if found else {}
    return {former: later.get(new, new) for former, new in found.items()}


def newly_linked(state: CAState, calls: Collection[LostCall]) -> list[LostCall]:
    """Return the calls whose records lack their present successor, with it."""
    present = rejoined(state, calls)
    outdated = (call for call in calls if present.get(call.host_id, call.successor) != call.successor)
    return [replace(call, successor=present[call.host_id]) for call in outdated]


def still_calling(state: CAState, calls: Iterable[LostCall], now: int) -> list[LostCall]:
    """Return the calls that need a warning: they are recent, a leaf is valid, and the machine has not joined again."""
    recent = [call for call in calls if abs(now - call.at) < SILENT_AFTER and now < call.not_after]
    joined = _joins(state, recent)
    return [
        call for call in recent if not (call.successor or call in joined) and is_lost(state, call.key, call.host_id)
    ]


def lasts(calls: Iterable[LostCall], now: int) -> float:
    """Return the seconds until time alone ends the first of these warnings."""
    return min((min(call.at + SILENT_AFTER, call.not_after) - now for call in calls), default=inf)


def _joins(state: CAState, calls: Collection[LostCall]) -> dict[LostCall, Host]:
    """Return the host that has replaced the key of each call. A later call with that key comes from a copy, and still counts."""
    by_key = {call.key: call for call in calls}
    return {
        call: host
        for host in (state.acl.hosts.values() if calls else ())
        if host.follows and (call := by_key.get(host.follows[0])) and call.at <= host.follows[1] + _IN_FLIGHT
    }


def shown(calls: Iterable[LostCall]) -> list[LostHost]:
    """Return the hosts as operators see them, in a stable order."""
    return sorted(LostHost(call.services, call.address, call.label) for call in calls)


def warning_of(calls: Iterable[LostCall]) -> Note:
    """Return the warning for a withdrawal of roots. It also says which holders stay unknown."""
    names = [host.title for host in shown(calls)]
    return Note(
        NoteCode.HOSTS_LOST,
        f"these agents call as hosts that the restored backup lacks: {first_few(names, _NAMED_MAX)}. They get no new leaves, so their "
        "connections fail without the old roots. Join each machine again, but only if it was never revoked; `caserver doctor` "
        "prints the commands. Other holders from after the backup may be cut off, too: the servers do not see stopped agents, "
        "agents before 0.6.0, or the users of lost tokens",
        hosts=names,
        count=len(names),
    )
