"""JSON bodies and answers of tokens, policies and the ACL mode. An answer shows a secret only if its handler passes it."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated, Literal

import msgspec
from msgspec import UNSET, Meta, UnsetType

from caserver.common.text.fields import DURATION_REMEDY, Secret, go_duration
from caserver.errors import InvalidRequest
from caserver.server.api.documents.ca import UUID, Count, Document, Duration, decode, instant
from caserver.server.operations.acl import PolicyFields, TokenFields
from caserver.server.state.stored.acl import ACLMode, ACLState, ServiceIdentity, Token

HIDDEN = "<hidden>"  # in the place of a secret, as in Consul
_NANOSECOND = 1e-9  # seconds
_LIFETIME_MAX = 1e10  # seconds; the leader refuses much shorter ones
# Only the server sets these. Clients send them back when they change what they have read.
_READ_ONLY = ("CreateIndex", "CreateTime", "Hash", "Legacy", "ModifyIndex")
_UNSUPPORTED = {
    "Roles": "Roles are not supported; give the token policies or service identities",
    "NodeIdentities": "Node identities are not supported; give the token a policy with rules for the node",
    "TemplatedPolicies": "Templated policies are not supported; give the token policies or service identities",
    "Rules": "Rules cannot be specified for this token",
    "Type": "Type cannot be specified for this token",
}
_READ_ONLY_POLICY = ("builtin/global-read-only", "00000000-0000-0000-0000-000000000002")  # of later versions of Consul


class ModeChange(Document, frozen=True):
    """Turns ACLs on or off."""

    enabled: bool
    default_policy: Annotated[str, Meta(description="allow or deny; by default the stored one.")] = ""


class PolicyLink(Document, frozen=True):
    """Policy of a token; a request names it by ID or by name."""

    id: str = ""
    name: str = ""


class TokenService(Document, frozen=True, omit_defaults=True):
    """Service whose identity a token has."""

    service_name: str = ""
    datacenters: tuple[str, ...] = ()


class TokenChange(Document, frozen=True):
    """Creates or changes a token."""

    accessor_id: UUID = ""
    secret_id: UUID = ""
    description: str = ""
    policies: tuple[PolicyLink, ...] = ()
    service_identities: tuple[TokenService, ...] = ()
    local: bool = False
    expiration_time: Annotated[datetime, Meta(tz=True)] | None = None
    expiration_ttl: Duration | float = 0  # nanoseconds if it is a number
    auth_method: Annotated[str, Meta(description="Cannot be given or changed.")] = ""


class PolicyChange(Document, frozen=True):
    """Creates or changes a policy."""

    id: UUID = ""
    name: str = ""
    description: str = ""
    rules: str = ""
    datacenters: tuple[str, ...] = ()


def duration_seconds(duration: str | float, heading: str, key: str = "") -> float:
    """Return the seconds of a text such as ``30s``, or of a number of nanoseconds.

    InvalidRequest begins with ``heading``. Consul's headings name no field, so ``key`` adds a line that does.
    """
    try:
        return go_duration(duration) if isinstance(duration, str) else duration * _NANOSECOND
    except ValueError as exc:
        fault = f'{key}: "{duration!s:.40}" is not valid; {DURATION_REMEDY}'
        raise InvalidRequest(f"{heading}{exc}" + (f"\n{fault}" if key else "")) from exc


def decode_token(body: str) -> TokenFields:
    """Decode the body of a token; InvalidRequest."""
    heading = "Bad request: Token decoding failed: "
    given = decode(body, TokenChange, heading, ignored=_READ_ONLY, unsupported=_UNSUPPORTED)
    if any(each.name in _READ_ONLY_POLICY or each.id in _READ_ONLY_POLICY for each in given.policies):
        raise InvalidRequest(f'The policy {_READ_ONLY_POLICY[0]} does not exist; create one with operator = "read"')
    seconds = duration_seconds(given.expiration_ttl, heading, "ExpirationTTL")
    expires_at = 0 if given.expiration_time is None else int(given.expiration_time.timestamp())
    return TokenFields(
        accessor_id=given.accessor_id.lower(),
        secret=Secret(given.secret_id) if given.secret_id not in {"", HIDDEN} else None,
        description=given.description,
        policies=tuple((each.id.lower(), each.name) for each in given.policies),
        service_identities=tuple(
            ServiceIdentity(each.service_name, each.datacenters) for each in given.service_identities
        ),
        local=given.local,
        expires_at=expires_at if expires_at > 0 else None,  # Go's zero time means that there is none
        lifetime=min(seconds, _LIFETIME_MAX),
        auth_method=given.auth_method,
    )


def decode_policy(body: str) -> PolicyFields:
    """Decode the body of a policy; InvalidRequest."""
    given = decode(body, PolicyChange, "Bad request: Policy decoding failed: ", ignored=_READ_ONLY)
    return msgspec.convert(given, PolicyFields, from_attributes=True)


class Mode(Document, frozen=True):
    """ACL mode: whether ACLs are on, and the default policy."""

    enabled: bool
    default_policy: Literal["allow", "deny"]

    @classmethod
    def of(cls, mode: ACLMode) -> Mode:
        """Build the document."""
        return cls(enabled=mode.enabled, default_policy="allow" if mode.default_allow else "deny")


class TokenAnswer(Document, frozen=True, kw_only=True, omit_defaults=True):
    """Token."""

    id: Annotated[str, Meta(description="SecretID again, only in the answer to bootstrap.")] = ""
    accessor_id: UUID
    secret_id: Annotated[str, Meta(description="Shown once, when the token is created; absent in lists.")] = ""
    description: str
    policies: tuple[PolicyLink, ...] = ()
    service_identities: tuple[TokenService, ...] = ()
    local: bool
    auth_method: Annotated[str, Meta(description="Of the login that gave the token.")] = ""
    expiration_time: datetime | None = None
    create_time: datetime
    hash: bytes
    create_index: Count
    modify_index: Count

    @classmethod
    def of(cls, token: Token, acl: ACLState, *, secret: str = HIDDEN, bootstrap: bool = False) -> TokenAnswer:
        """Build the document; ``secret`` becomes SecretID."""
        links = (acl.policies[each] for each in token.policies if each in acl.policies)
        return cls(
            id=secret if bootstrap else "",
            accessor_id=token.accessor_id,
            secret_id=secret,
            description=token.description,
            policies=tuple(PolicyLink(each.id, each.name) for each in links),
            service_identities=tuple(
                TokenService(each.service, tuple(each.datacenters)) for each in token.service_identities
            ),
            local=token.local,
            auth_method=token.auth_method,
            expiration_time=None if token.expires_at is None else instant(token.expires_at),
            create_time=instant(token.created_at),
            hash=token.hash,
            create_index=token.create_index,
            modify_index=token.modify_index,
        )


class PolicyAnswer(Document, frozen=True, kw_only=True, omit_defaults=True):
    """Policy."""

    id: UUID
    name: str
    description: str
    rules: Annotated[str, Meta(description="Absent in lists.")] | UnsetType = UNSET
    datacenters: tuple[str, ...] | None = ()  # like Consul, a list shows null for none
    hash: bytes
    create_index: Count
    modify_index: Count
