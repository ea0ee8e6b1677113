"""The join string: everything that a host needs to join a cluster, in one word that a shell leaves alone.

``caserver-join-1/SERVER,.../FINGERPRINT,.../SERVICE,.../HOST/EXPIRY/SECRET/CHECKSUM``

The word ``only`` before the servers keeps the host from learning others.
"""

from __future__ import annotations

import re

from msgspec import Struct

from caserver.common.text.checked_word import checked_word, find_fields
from caserver.common.text.fields import Secret

NEW_ONE = "create another one with `caserver acl join-token create`"
_ONLY = "only,"
_SERVER = re.compile(r"(?:[A-Za-z0-9._-]+|\[[0-9A-Fa-f:.]+\]):([0-9]{1,5})")
_FIELDS = re.compile(rf"({_ONLY})?([^/]+)/([0-9a-f,]*)/([^/]+)/([0-9a-f]+)/([0-9]{{1,11}})/([^/]+)")


class JoinString(Struct, frozen=True):
    """A join token, with the way to its cluster."""

    servers: tuple[str, ...]  # host:port of HTTPS
    fingerprints: tuple[str, ...]  # of their CAs; none if the servers have certificates of the operator
    services: tuple[str, ...]
    host: str  # beginning of the ID that the host gets
    expires_at: int  # epoch seconds
    secret: Secret
    fixed: bool = False  # the operator has named the servers

    def reveal(self) -> str:
        """Return the string, which contains the secret."""
        lists = "/".join(map(",".join, (self.servers, self.fingerprints, self.services)))
        only = _ONLY if self.fixed else ""
        return checked_word("join", f"{only}{lists}/{self.host}/{self.expires_at}/{self.secret.reveal()}")


def is_server(text: str) -> bool:
    """Whether a text is a host with a port."""
    found = _SERVER.fullmatch(text)
    return found is not None and 0 < int(found[1]) < 1 << 16


def parse_join(text: str) -> JoinString:
    """Return the join string in a text, which may be the whole output of the command; ValueError without its secret."""
    only, *lists, host, expires_at, secret = find_fields(text, "join", _FIELDS).groups()
    servers, fingerprints, services = (tuple(filter(None, each.split(","))) for each in lists)
    return JoinString(servers, fingerprints, services, host, int(expires_at), Secret(secret), bool(only))
