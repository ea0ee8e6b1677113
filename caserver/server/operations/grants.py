"""Requests for the grants of services."""

from __future__ import annotations

from msgspec import UNSET, Struct, UnsetType

from caserver.common.notes import Note
from caserver.server.acl.permissions import OPERATOR_WRITE
from caserver.server.operations.post_quantum import Consent
from caserver.server.operations.request import ACL_TIMEOUT, CHANGE_TIMEOUT, Answer, Request, Writes, operation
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
    effects: tuple[Note, ...]
    warnings: tuple[Note, ...]
    key_type: str | UnsetType = UNSET  # its own LeafKeyType; level 4


class GrantRequest(Request[GrantChanged], frozen=True):
    """Base of the changes of a grant."""

    service: str
    names: Names
    ttl: int | None  # seconds; 0: LeafCertTTL; None: it stays
    dry_run: bool = False  # only plan


@operation(OPERATOR_WRITE, ACL_TIMEOUT, writes=Writes.ONCE, level=3)
class ChangeGrant(GrantRequest, frozen=True):
    """Change the names or the lifetime of the leaves of a service."""

    cas: int | UnsetType = UNSET  # level 5


@operation(OPERATOR_WRITE, CHANGE_TIMEOUT, writes=Writes.ONCE, level=4)
class ChangeKeyGrant(GrantRequest, frozen=True, kw_only=True):
    """Change the key type of the leaves of a service, too. That may need a trial."""

    key_type: str  # as LeafKeyType; empty: that of all services
    consent: Consent
    cas: int | UnsetType = UNSET  # level 5


AnyGrantChange = ChangeGrant | ChangeKeyGrant


@operation(OPERATOR_WRITE, ACL_TIMEOUT, writes=Writes.ONCE, level=3)
class RenewLeaves(Request[GrantChanged], frozen=True):
    """Make the holders of a service take new keys."""

    service: str
    dry_run: bool = False  # only plan
