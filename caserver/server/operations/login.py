"""Requests for logins: auth methods, binding rules, hosts, and the logins themselves."""

from __future__ import annotations

from msgspec import UNSET, Struct, UnsetType

from caserver.common.text.fields import Secret
from caserver.server.acl.permissions import MANAGEMENT
from caserver.server.operations.acl import TokenWritten
from caserver.server.operations.ca import Removed
from caserver.server.operations.grants import Names
from caserver.server.operations.request import ACL_TIMEOUT, Answer, Request, Writes, operation
from caserver.server.state.stored.level_numbers import MACHINES_LEVEL, NAME_BARS_LEVEL
from caserver.server.state.stored.login import AuthMethod, BindingRule, Host

KEY_CHECK_LEVEL = 5  # the leader reports whether it can fetch the keys of a method that it has stored


class KeySetFault(Struct, frozen=True, forbid_unknown_fields=True):
    """An auth method whose keys a server has failed to fetch at its latest attempt."""

    method: str
    reason: str  # without the URL, whose query may be secret
    lasted: float  # seconds since the first of the failed attempts
    has_keys: bool  # logins still work with earlier keys


class AuthMethodWritten(Answer, frozen=True):
    """The auth method as it is stored."""

    method: AuthMethod
    key_fault: KeySetFault | UnsetType = UNSET  # only after ``fetches_keys``


class BindingRuleWritten(Answer, frozen=True):
    """The binding rule as it is stored."""

    rule: BindingRule


class HostWritten(Answer, frozen=True):
    """The host as it is stored."""

    host: Host


class HostEnsured(Answer, frozen=True):
    """The host that has joined, or its new join token."""

    host: Host
    is_changed: bool = True


@operation(MANAGEMENT, ACL_TIMEOUT, writes=Writes.ONCE)
class PutAuthMethod(Request[AuthMethodWritten], frozen=True):
    """Create or replace an auth method; the leader sets its indexes."""

    method: AuthMethod
    kind: str  # as the client wrote it; may be empty if the method exists
    fetches_keys: bool | UnsetType = UNSET  # the answer waits for a fetch of JWKSURL; level 5
    cas: int | UnsetType = UNSET  # level 5


@operation(MANAGEMENT, ACL_TIMEOUT, writes=Writes.ONCE)
class RemoveAuthMethod(Request[Removed], frozen=True):
    """Delete an auth method, if it exists, with its binding rules and tokens."""

    name: str
    cas: int | UnsetType = UNSET  # level 5


@operation(MANAGEMENT, ACL_TIMEOUT, writes=Writes.ONCE)
class CreateBindingRule(Request[BindingRuleWritten], frozen=True):
    """Create a binding rule."""

    rule: BindingRule
    cas: int | UnsetType = UNSET  # of the auth method; level 5


@operation(MANAGEMENT, ACL_TIMEOUT, writes=Writes.ONCE)
class UpdateBindingRule(Request[BindingRuleWritten], frozen=True):
    """Replace a binding rule. An empty auth method means the present one."""

    rule: BindingRule
    cas: int | UnsetType = UNSET  # level 5


@operation(MANAGEMENT, ACL_TIMEOUT, writes=Writes.ONCE)
class RemoveBindingRule(Request[Removed], frozen=True):
    """Delete a binding rule, if it exists."""

    rule_id: str
    cas: int | UnsetType = UNSET  # level 5


@operation(None, ACL_TIMEOUT, writes=Writes.LOGIN)  # the handler checks the JWT
class LogIn(Request[TokenWritten], frozen=True):
    """Create a token for the holder of a JWT."""

    auth_method: str
    bearer: Secret  # the JWT
    meta: dict[str, str]
    accessor_id: str
    secret: Secret


@operation(None, ACL_TIMEOUT, writes=Writes.ONCE)  # of the caller's own token
class LogOut(Request[Removed], frozen=True):
    """Delete the token of the caller, which came from a login."""


@operation(MANAGEMENT, ACL_TIMEOUT, writes=Writes.ONCE)
class CreateJoinToken(Request[HostWritten], frozen=True):
    """Let a host join once, or several hosts, for some services."""

    host_id: str
    secret: Secret
    services: tuple[str, ...]
    description: str
    lifetime: int  # seconds
    name: str | UnsetType = UNSET  # level 3
    uses: int | UnsetType = UNSET  # level 3
    names: Names | UnsetType = UNSET  # level 3


@operation(MANAGEMENT, ACL_TIMEOUT, writes=Writes.ONCE, level=NAME_BARS_LEVEL)
class EnsureInvited(Request[HostEnsured], frozen=True):
    """Give the host with this name these settings. Unless it has joined, create or replace its join token."""

    name: str
    services: tuple[str, ...]
    description: str
    names: Names
    host_id: str  # of a new join token, as are the next two
    secret: Secret
    lifetime: int  # seconds


@operation(None, ACL_TIMEOUT, writes=Writes.LOGIN)  # the handler checks the proof of the host
class Join(Request[TokenWritten], frozen=True):
    """Create a token for a host that proves that it has its key."""

    proof: Secret  # JWT
    join_token: Secret | None  # needed until the host has joined
    accessor_id: str
    secret: Secret
    auth_method: str | UnsetType = UNSET  # with ``bearer`` in place of the join token; level 4
    bearer: Secret | UnsetType = UNSET


@operation(MANAGEMENT, ACL_TIMEOUT, writes=Writes.ONCE, level=3)
class UpdateHost(Request[HostWritten], frozen=True):
    """Change a host or a join token; None keeps a member."""

    host: str  # name or ID
    services: tuple[str, ...] | None
    name: str | None
    description: str | None
    names: Names = Names()


@operation(MANAGEMENT, ACL_TIMEOUT, writes=Writes.ONCE)
class RemoveHost(Request[Removed], frozen=True):
    """Delete a host, if it exists, with its tokens. Bar its name, or its machine if it has joined with a JWT."""

    host_id: str
    may_rejoin: bool | UnsetType = UNSET  # without the bar; level 4


@operation(None, ACL_TIMEOUT, writes=Writes.ONCE, level=MACHINES_LEVEL)  # of the caller's own host
class Depart(Request[Removed], frozen=True):
    """Note that the caller's machine shuts down."""


@operation(MANAGEMENT, ACL_TIMEOUT, writes=Writes.ONCE, level=MACHINES_LEVEL)
class BeginBar(Request[Removed], frozen=True):
    """Bar the machine or subject that has this value in the JWTs of an auth method."""

    auth_method: str
    value: str


@operation(MANAGEMENT, ACL_TIMEOUT, writes=Writes.ONCE, level=NAME_BARS_LEVEL)
class BarName(Request[Removed], frozen=True):
    """Bar the name of a former host."""

    name: str


@operation(MANAGEMENT, ACL_TIMEOUT, writes=Writes.ONCE, level=MACHINES_LEVEL)
class EndBar(Request[Removed], frozen=True):
    """Readmit a barred machine, subject or name."""

    bar_id: str
