"""The join string: everything that a host needs to join a cluster, in one word that a shell leaves alone.

``caserver-join-1/SERVER,.../FINGERPRINT,.../SERVICE,.../HOST/EXPIRY/SECRET/CHECKSUM``

A machine string has no secret, because the machine proves itself with a JWT of its platform:

``caserver-machine-1/SERVER,.../FINGERPRINT,.../AUTH-METHOD/CHECKSUM``

The word ``only`` before the servers keeps the host from learning others.
"""

from __future__ import annotations

import re

from msgspec import Struct

from caserver.common.text.checked_word import checked_word, find_fields
from caserver.common.text.fields import Secret

NEW_ONE = "create another one with `caserver invite`"
_ONLY = "only,"
_SERVER = re.compile(r"(?:[A-Za-z0-9._-]+|\[[0-9A-Fa-f:.]+\]):([0-9]{1,5})")
_FIELDS = re.compile(rf"({_ONLY})?([^/]+)/([0-9a-f,]*)/([^/]+)/([0-9a-f]+)/([0-9]{{1,11}})/([^/]+)")
_MACHINE_FIELDS = re.compile(rf"({_ONLY})?([^/]+)/([0-9a-f,]*)/([A-Za-z0-9_-]+)")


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


class MachineString(Struct, frozen=True):
    """The way to a cluster, for any number of machines that join with a JWT."""

    servers: tuple[str, ...]  # these two and ``fixed`` are as in ``JoinString``
    fingerprints: tuple[str, ...]
    auth_method: str
    fixed: bool = False

    @property
    def host(self) -> str:
        """A name for the string, by which a host remembers that it has applied it."""
        return f"machine-{self.reveal().rpartition('/')[2]}"

    def reveal(self) -> str:
        """Return the string, as for a ``JoinString``."""
        lists = "/".join(map(",".join, (self.servers, self.fingerprints)))
        return checked_word("machine", f"{_ONLY if self.fixed else ''}{lists}/{self.auth_method}")


Invitation = JoinString | MachineString


def is_server(text: str) -> bool:
    """Whether a text is a host with a port."""
    found = _SERVER.fullmatch(text)
    return found is not None and 0 < int(found[1]) < 1 << 16


def parse_join(text: str) -> JoinString:
    """Return the join string in a text, which may be the whole output of the command; ValueError without its secret."""
    only, *lists, host, expires_at, secret = find_fields(text, "join", _FIELDS).groups()
    servers, fingerprints, services = (tuple(filter(None, each.split(","))) for each in lists)
    return JoinString(servers, fingerprints, services, host, int(expires_at), Secret(secret), bool(only))


class InvalidMachineString(ValueError):
    """A text was meant to have a machine string, but is not usable."""


def parse_invitation(text: str) -> Invitation:
    """Return the join string or the machine string in a text; ValueError as for ``parse_join``."""
    if "caserver-machine-" not in text:
        return parse_join(text)
    if "caserver-join-" in text:
        raise InvalidMachineString("has a join string and a machine string")
    try:
        only, *lists, auth_method = find_fields(text, "machine", _MACHINE_FIELDS).groups()
    except ValueError as exc:
        raise InvalidMachineString(str(exc)) from None
    servers, fingerprints = (tuple(filter(None, each.split(","))) for each in lists)
    return MachineString(servers, fingerprints, auth_method, bool(only))
