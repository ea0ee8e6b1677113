"""Limit of open files, and how it is shared between clients, peers and the log.

Unauthenticated clients must never take the last file descriptor: the log needs one for each snapshot, and the links to the peers
need theirs.
"""

from __future__ import annotations

import errno
import os
import resource

import structlog
from msgspec import Struct

PUBLIC_MAX = 16384  # connections of one public listener by default; a waiting one needs about 40 KB over HTTPS
NOT_WAITING = 4096  # connections that it takes beside those of blocking queries
PEERS_MAX = 1024  # connections from all other servers together
OTHERS_MAX = 4096  # descriptors that the peers, the log and its files can need
LOW_LIMIT = 512  # below it, few clients can connect
_PEERS_MIN = 32
_UNLIMITED = 1 << 20

_log = structlog.get_logger("caserver.agent")


class Shares(Struct, frozen=True):
    """Limits of connections, which leave enough descriptors for the log, its links and files."""

    per_listener: int  # connections to one public listener
    for_peers: int  # connections with forwarded requests from all other servers

    @classmethod
    def of(cls, limit: int, *, listeners: int, waiting: int = 0) -> Shares:
        """Divide ``limit`` descriptors: at least half for clients, up to a quarter for requests between servers.

        ``waiting`` is the number of blocking queries that the operator allows.
        """
        clients, most = max(limit // 2, limit - OTHERS_MAX), max(PUBLIC_MAX, waiting + NOT_WAITING)
        return cls(
            per_listener=max(1, min(clients // max(1, listeners), most)),
            for_peers=max(_PEERS_MIN, min(limit // 8, PEERS_MAX)),
        )


def files_for(waiting: int, *, listeners: int) -> int:
    """Return the limit of open files with which each listener has room for so many blocking queries."""
    return listeners * (waiting + NOT_WAITING) + OTHERS_MAX


def is_exhausted() -> bool:
    """Return whether this process can open no further file or connection."""
    try:
        os.close(os.open(os.devnull, os.O_RDONLY))
    except OSError as exc:
        return exc.errno in {errno.EMFILE, errno.ENFILE}
    return False


def raise_limit() -> int:
    """Raise the limit of open files to the maximum of this process, and return it."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft != hard:
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
            soft = hard
        except (ValueError, OSError) as exc:  # the kernel can refuse "unlimited"
            _log.warning("cannot raise the limit of open files", limit=soft, error=str(exc))
    limit = _UNLIMITED if soft == resource.RLIM_INFINITY else soft
    if limit < LOW_LIMIT:
        _log.warning("the limit of open files is low, so few clients can connect: raise `ulimit -n`", limit=limit)
    return limit
