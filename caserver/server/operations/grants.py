"""Requests for the grants of services."""

from __future__ import annotations

from msgspec import Struct

from caserver.server.acl.permissions import OPERATOR_WRITE
from caserver.server.operations.request import ACL_TIMEOUT, Answer, Request, Writes, operation
from caserver.server.state.stored.model import ServiceGrant


class Names(Struct, frozen=True, forbid_unknown_fields=True):
    """Names as an operator wrote them. Each list replaces the former names of its kind; None keeps them."""

    dns_names: tuple[str, ...] | None = None  # for a host, each may begin with ``SERVICE=``
    ip_addresses: tuple[str, ...] | None = None
    shared: bool = False  # the new ones may have other owners

    @property
    def is_given(self) -> bool:
        """Whether any name is written, so that the request does not only remove some."""
        return bool(self.dns_names or self.ip_addresses)


class GrantChanged(Answer, frozen=True):
    """The grant of a service at ``index``, or as it would be."""

    index: int
    grant: ServiceGrant
    effects: tuple[str, ...]
    warnings: tuple[str, ...]


@operation(OPERATOR_WRITE, ACL_TIMEOUT, writes=Writes.ONCE, level=3)
class ChangeGrant(Request[GrantChanged], frozen=True):
    """Change the names or the lifetime of the leaves of a service."""

    service: str
    names: Names
    ttl: int | None  # seconds; 0: LeafCertTTL; None: it stays
    dry_run: bool = False  # only plan


@operation(OPERATOR_WRITE, ACL_TIMEOUT, writes=Writes.ONCE, level=3)
class RenewLeaves(Request[GrantChanged], frozen=True):
    """Make the holders of a service take new keys."""

    service: str
    dry_run: bool = False  # only plan
