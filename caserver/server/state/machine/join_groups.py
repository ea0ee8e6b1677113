"""The hosts that one join token has admitted. Their IDs end like that of the token, also after its deletion."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable

from msgspec.structs import replace

from caserver.server.state.stored.acl import ACLState, new_id
from caserver.server.state.stored.login import Host

_MARK = 8  # last digits of an ID, which hosts share with their join token for several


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
