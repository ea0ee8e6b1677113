"""Requests for access control.

The server that receives a request draws new IDs and secrets, so that a retry asks for the same token. Answers hold no
secret.
"""

from __future__ import annotations

import msgspec
from msgspec import UNSET, UnsetType

from caserver.common.text.fields import Secret
from caserver.server.acl.permissions import ACL_MODE, MANAGEMENT
from caserver.server.operations.ca import Removed
from caserver.server.operations.request import ACL_TIMEOUT, Answer, Request, Writes, operation
from caserver.server.state.stored.acl import ACLMode, Policy, ServiceIdentity, Token


class TokenFields(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The members of a token as a client wrote them."""

    accessor_id: str = ""
    secret: Secret | None = None
    description: str = ""
    policies: tuple[tuple[str, str], ...] = ()  # (ID, name); one of the two is empty
    service_identities: tuple[ServiceIdentity, ...] = ()
    local: bool = False
    expires_at: int | None = None
    lifetime: float = 0.0  # seconds; 0 if not given
    auth_method: str = ""


class PolicyFields(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The members of a policy as a client wrote them."""

    id: str = ""
    name: str = ""
    description: str = ""
    rules: str = ""  # HCL or JSON; the leader parses them
    datacenters: tuple[str, ...] = ()


class ModeStored(Answer, frozen=True):
    """The ACL mode in force; a server that has applied ``index`` follows it."""

    mode: ACLMode
    index: int


class TokenWritten(Answer, frozen=True):
    """The token as it is stored."""

    token: Token


class PolicyWritten(Answer, frozen=True):
    """The policy as it is stored."""

    policy: Policy


@operation(None, ACL_TIMEOUT, writes=Writes.IDEMPOTENT)
class OfferACLMode(Request[ModeStored], frozen=True):
    """Turn ACLs on as the settings of a server say, unless a mode is stored; only servers send this."""

    default_allow: bool
    initial_management: Secret | None  # of a management token to create
    initial_management_sha256: bytes | UnsetType = UNSET  # level 3


@operation(ACL_MODE, ACL_TIMEOUT, writes=Writes.ONCE)
class ChangeACLMode(Request[ModeStored], frozen=True):
    """Turn ACLs on or off."""

    enabled: bool
    default_policy: str  # "allow" or "deny"; empty: keep the stored one, "deny" if there is none


@operation(None, ACL_TIMEOUT, writes=Writes.ONCE)  # the handler checks the bootstrap secret
class BootstrapACL(Request[TokenWritten], frozen=True):
    """Create the first management token, or another one after a reset."""

    accessor_id: str
    secret: Secret


@operation(MANAGEMENT, ACL_TIMEOUT, writes=Writes.ONCE)
class CreateToken(Request[TokenWritten], frozen=True):
    """Create a token."""

    accessor_id: str
    secret: Secret
    fields: TokenFields


@operation(MANAGEMENT, ACL_TIMEOUT, writes=Writes.ONCE)
class UpdateToken(Request[TokenWritten], frozen=True):
    """Change the description, policies and service identities of a token."""

    accessor_id: str
    fields: TokenFields


@operation(MANAGEMENT, ACL_TIMEOUT, writes=Writes.ONCE)
class CloneToken(Request[TokenWritten], frozen=True):
    """Create a token with the permissions of another one."""

    source_id: str
    accessor_id: str
    secret: Secret
    description: str  # empty: as in the source


@operation(MANAGEMENT, ACL_TIMEOUT, writes=Writes.ONCE)
class RemoveToken(Request[Removed], frozen=True):
    """Delete a token, if it exists."""

    accessor_id: str


@operation(MANAGEMENT, ACL_TIMEOUT, writes=Writes.ONCE)
class CreatePolicy(Request[PolicyWritten], frozen=True):
    """Create a policy."""

    policy_id: str
    fields: PolicyFields


@operation(MANAGEMENT, ACL_TIMEOUT, writes=Writes.ONCE)
class UpdatePolicy(Request[PolicyWritten], frozen=True):
    """Replace a policy."""

    policy_id: str
    fields: PolicyFields
    cas: int | UnsetType = UNSET  # level 5


@operation(MANAGEMENT, ACL_TIMEOUT, writes=Writes.ONCE)
class RemovePolicy(Request[Removed], frozen=True):
    """Delete a policy, if it exists."""

    policy_id: str
    cas: int | UnsetType = UNSET  # level 5
