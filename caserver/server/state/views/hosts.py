"""Finds and names hosts. Pure functions."""

from __future__ import annotations

import re
from collections.abc import Iterable

from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.common.text.quoting import first_few, printable
from caserver.errors import Conflict, InvalidRequest, NotFound
from caserver.remedies import Remedy, outside, run
from caserver.server.state.machine.removals import bars_of
from caserver.server.state.stored.acl import ACLState
from caserver.server.state.stored.login import Host, Principal
from caserver.server.state.stored.model import CAState

NAME_MAX = 100  # characters
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")
_ID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_SHOWN = 5  # IDs in a message
_LIST = "`caserver hosts` shows names and IDs"


def find_host(acl: ACLState, name_or_id: str) -> Host:
    """Return the host or join token with this name or whole ID, in any case; InvalidRequest or NotFound."""
    if not name_or_id.strip():
        raise InvalidRequest(f"the name of the host is empty; {_LIST}")
    shown = printable(name_or_id[:100])
    found = [host] if (host := acl.host(name_or_id.lower())) else acl.hosts_named(name_or_id)
    if not found:
        raise NotFound(f'no host has the name or ID "{shown}"; {_LIST}')
    if len(found) > 1:
        ids = ", ".join(sorted(each.id for each in found)[:_SHOWN])
        raise InvalidRequest(f'{len(found)} hosts or join tokens have the name "{shown}"; give one ID: {ids}')
    return found[0]


def is_host_name(text: str) -> bool:
    """Return whether a host can have this name."""
    return len(text) <= NAME_MAX and bool(_NAME.fullmatch(text)) and not _ID.fullmatch(text.lower())


def check_name(acl: ACLState, name: str, host_id: str, if_taken: Remedy | None = None) -> None:
    """Raise InvalidRequest or Conflict unless the host with this ID may get this name."""
    if not is_host_name(name):
        raise InvalidRequest(
            f'the host name "{printable(name[:NAME_MAX])}" is not valid; use 1 to {NAME_MAX} letters, digits, '
            "'.', '-' and '_', begin with a letter or digit, and use no UUID"
        )
    if others := sorted(each.id for each in acl.hosts_named(name) if each.id != host_id):
        free = run("hosts delete -rejoin", others[0], to="free the name")  # without -rejoin, it would stay barred
        remedy = outside("choose another name").otherwise(free, "if that host is gone or was installed anew")
        raise Conflict(f'a host or join token has the name "{name}" already').with_remedy(if_taken or remedy)


def with_oldest_agent(hosts: Iterable[Host]) -> list[str]:
    """Return the titles of the hosts whose agents name no release, as those before 0.3.0."""
    return sorted(host_title(host) for host in hosts if host.contacts and not host.contacts[0].release)


def late_agents_warning(hosts: Iterable[Host]) -> list[Note]:
    """Warn if one of these hosts will not replace its leaves when their content changes."""
    if not (late := with_oldest_agent(hosts)):
        return []
    text = f"agents before release 0.3.0 follow only at their next renewal; upgrade them on {first_few(late)}"
    return [Note(NoteCode.OLDER_AGENTS_FOLLOW_LATE, text, hosts=late)]


def host_title(host: Host) -> str:
    """Return what messages call a host: its name, or its description and ID."""
    return host.name or (f"{printable(host.description)} ({host.id})" if host.description else host.id)


def bar_title(state: CAState, principal: Principal) -> str:
    """Return what messages call a barred principal: the name of its former host, or the value of its claim."""
    bar = bars_of(state).get(principal)
    return (bar and bar.name) or printable(principal.value)


def machine_methods(state: CAState) -> tuple[str, ...]:
    """Return the names of the auth methods with which machines join."""
    return tuple(sorted(each.name for each in state.acl.auth_methods.values() if each.config.machine_claim))
