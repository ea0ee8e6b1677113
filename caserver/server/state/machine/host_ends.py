"""When the host of a machine ends by itself. Pure functions for ``apply`` and the leader.

A host that ended before its last leaf would hide a thief, or a running program, from the next revocation.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from caserver.server.state.stored.acl import with_hosts
from caserver.server.state.stored.commands import Command, SetHost
from caserver.server.state.stored.login import TOKEN_LIFETIME, Host
from caserver.server.state.stored.model import CAState

KEPT_MIN = 24 * 3600  # seconds; the JWTs of Azure live this long, and those of AWS and Google an hour


def kept_for(state: CAState) -> int:
    """Return the seconds from the end of a machine's last token until its leaves and JWTs have expired."""
    return max([KEPT_MIN, *(root.leaf_ttl_max for root in state.roots)])


def end_after_login(state: CAState, at: int) -> int:
    """Return the end of an ephemeral host whose last login is at this instant."""
    return at + TOKEN_LIFETIME + kept_for(state)


def with_later_ends(before: CAState, after: CAState, command: Command) -> CAState:
    """Return ``after``, the result of ``command``, in which each ephemeral host outlasts the leaves that it may have.

    A restored host may have logged in since the backup. And a token from before a longer LeafCertTTL gets the longer leaves.
    """
    hosts: Iterable[Host]
    if after.restored_index != before.restored_index or (
        after.roots_index != before.roots_index and kept_for(after) > kept_for(before)
    ):
        hosts = after.acl.hosts.values()
    elif isinstance(command, SetHost) and command.token and after.index != before.index:
        hosts = [after.acl.hosts[command.host.credential]]  # the leader may have decided before such a change
    else:
        return after
    end = end_after_login(after, command.at)
    if not (early := [host for host in hosts if host.ephemeral_until and host.ephemeral_until < end]):
        return after
    return replace(after, acl=with_hosts(after.acl, [replace(host, ephemeral_until=end) for host in early], early))
