"""Finds and names hosts. Pure functions."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable

from msgspec.structs import replace

from caserver.errors import Conflict, InvalidRequest, NotFound
from caserver.state.acl import ACLState, new_id
from caserver.state.login import Host
from caserver.text.quoting import printable

NAMES_LEVEL = 3
NAME_MAX = 100  # characters
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")
_ID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_SHOWN = 5  # IDs in a message
_MARK = 8  # last digits of an ID, which hosts share with their join token for several
_LIST = "`caserver acl host list` shows names and IDs"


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


def check_name(acl: ACLState, name: str, host_id: str) -> None:
    """Raise InvalidRequest or Conflict unless the host with this ID may get this name."""
    if len(name) > NAME_MAX or not _NAME.fullmatch(name) or _ID.fullmatch(name.lower()):
        raise InvalidRequest(
            f'the host name "{printable(name[:NAME_MAX])}" is not valid; use 1 to {NAME_MAX} letters, digits, '
            "'.', '-' and '_', begin with a letter or digit, and use no UUID"
        )
    if others := sorted(each.id for each in acl.hosts_named(name) if each.id != host_id):
        raise Conflict(
            f'a host or join token has the name "{name}" already; choose another name, '
            f"or first run: caserver acl host delete -id={others[0]}"
        )


def member_of(join_token: Host, credential: bytes, now: int) -> Host:
    """Return the host that a key becomes with a join token for several hosts. The same key always gets the same ID."""
    digest = hashlib.sha256(join_token.id.encode() + credential).digest()
    host_id = new_id(digest[:16])[:-_MARK] + join_token.id[-_MARK:]
    host = Host(host_id, join_token.description, join_token.services, credential, now, None, joined_with=join_token.id)
    return replace(host, name=f"{join_token.name}-{host_id.partition('-')[0]}") if join_token.name else host


def same_group(acl: ACLState, host_id: str) -> list[Host]:
    """Return the join token that has admitted a host, if it is still open, and its other hosts. The host may be deleted."""
    mark = host_id[-_MARK:]
    found = (each for each in acl.hosts.values() if (each.uses or each.joined_with) and each.id.endswith(mark))
    return [each for each in found if each.id != host_id]


def open_join_tokens(acl: ACLState, host_ids: Iterable[str]) -> list[Host]:
    """Return the join tokens that have admitted one of these hosts, and have uses left. The hosts may be deleted."""
    marks = {each[-_MARK:] for each in host_ids}
    found = (each for each in acl.hosts.values() if each.uses and each.id[-_MARK:] in marks)
    return sorted(found, key=lambda each: each.id)


def host_title(host: Host) -> str:
    """Return what messages call a host: its name, or its description and ID."""
    return host.name or (f"{printable(host.description)} ({host.id})" if host.description else host.id)
