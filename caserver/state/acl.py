"""Tokens, policies and the ACL mode, as the cluster replicates them.

A token is stored with a keyed hash of its secret, never with the secret. A policy is stored with the grants that its
rules were parsed to, so that servers of different versions decide alike.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from uuid import UUID

from immutables import Map

from caserver.state.login import AuthMethod, BindingRule, Host
from caserver.state.value import Value

ANONYMOUS_ID = "00000000-0000-0000-0000-000000000002"
ANONYMOUS_DESCRIPTION = "Anonymous Token"
INITIAL_DESCRIPTION = "Initial Management Token"
MANAGEMENT_ID = "00000000-0000-0000-0000-000000000001"
MANAGEMENT_NAME = "global-management"
MANAGEMENT_DESCRIPTION = "Builtin Policy that grants unlimited access"
RESERVED_PREFIX = "00000000-0000-0000-0000-0000000000"  # of the ids of built-in tokens and policies
HASH_BYTES = 32

DENY, READ, LIST, WRITE = "deny", "read", "list", "write"


class Grant(Value, frozen=True, array_like=True, order=True):
    """One rule of a policy: the access to a resource."""

    resource: str  # "acl" | "operator" | "agent" | "node" | "service"
    access: str  # DENY, READ, LIST or WRITE
    name: str = ""  # empty with ``prefix``: every name; empty without: the resource has no names
    prefix: bool = False  # the rule holds for every name that begins with ``name``


class Policy(Value, frozen=True):
    """A named set of rules."""

    id: str  # UUID
    name: str
    description: str
    rules: str  # as the caller wrote them
    grants: tuple[Grant, ...]  # parsed from ``rules``
    datacenters: tuple[str, ...]  # where the policy applies; empty: everywhere
    create_index: int = 0
    modify_index: int = 0

    @property
    def hash(self) -> bytes:
        """The hash by which Consul compares policies."""
        return _digest(self.name, self.description, self.rules, *self.datacenters)


class ServiceIdentity(Value, frozen=True, array_like=True):
    """Permissions of one service and its proxy, without a policy."""

    service: str
    datacenters: tuple[str, ...] = ()  # empty: everywhere


class Token(Value, frozen=True):
    """An ACL token, known by its accessor ID."""

    accessor_id: str  # UUID; not secret
    secret_hash: bytes  # HMAC-SHA-256 of the secret; empty: the anonymous token, which has none
    description: str
    policies: tuple[str, ...]  # ids
    service_identities: tuple[ServiceIdentity, ...]
    local: bool
    created_at: int
    expires_at: int | None
    auth_method: str = ""  # that issued it at a login; empty: an operator created it
    subject: str = ""  # of the login: claim `sub` of the JWT, or ID of the host
    create_index: int = 0
    modify_index: int = 0

    def __repr__(self) -> str:  # without the hash of the secret
        return f"Token({self.accessor_id!r}, description={self.description!r}, policies={self.policies!r})"

    @property
    def hash(self) -> bytes:
        """The hash by which Consul compares tokens."""
        reach = "local" if self.local else "global"
        identities = [part for each in self.service_identities for part in (each.service, *each.datacenters)]
        return _digest(self.description, reach, *self.policies, *identities)

    def is_expired(self, now: float) -> bool:
        """Return whether the token has expired at ``now``."""
        return self.expires_at is not None and self.expires_at <= now


class ACLMode(Value, frozen=True, array_like=True):
    """The mode of access control, equal on all servers."""

    enabled: bool
    default_allow: bool  # without a matching rule; never grants management

    def __str__(self) -> str:
        policy = "allow" if self.default_allow else "deny"
        return f'enabled, default policy "{policy}"' if self.enabled else "disabled"


class ACLState(Value, frozen=True):
    """Everything about access control: its mode, tokens and policies, and who may log in."""

    tokens: Map[str, Token] = Map()  # by accessor ID
    policies: Map[str, Policy] = Map()  # by id
    hosts: Map[bytes, Host] = Map()  # by credential
    auth_methods: Map[str, AuthMethod] = Map()  # by name in lower case
    binding_rules: Map[str, BindingRule] = Map()  # by ID
    by_hash: Map[bytes, str] = Map()  # secret hash -> accessor ID; derived from ``tokens``
    next_expiry: int | None = None  # earliest expiry of a token or join token; derived from both
    index: int = 0  # of the last change
    bootstrap_index: int = 0  # of the latest bootstrap, or of a restore since; 0: no management token was created
    mode: ACLMode | None = None  # None: not stored yet, each server uses its own file

    def token_of(self, secret_hash: bytes) -> Token | None:
        """Return the token whose secret has this hash."""
        accessor_id = self.by_hash.get(secret_hash)
        return None if accessor_id is None else self.tokens.get(accessor_id)

    def policy_named(self, name: str) -> Policy | None:
        """Return the policy with this name."""
        return next((each for each in self.policies.values() if each.name == name), None)

    def auth_method(self, name: str) -> AuthMethod | None:
        """Return the auth method with this name, in any case."""
        return self.auth_methods.get(name.lower())

    def rules_of(self, method: str) -> list[BindingRule]:
        """Return the binding rules of an auth method."""
        return [rule for _, rule in sorted(self.binding_rules.items()) if rule.auth_method.lower() == method.lower()]

    def host(self, host_id: str) -> Host | None:
        """Return the host with this ID."""
        return next((each for each in self.hosts.values() if each.id == host_id), None)


def new_id(random: bytes) -> str:
    """Return a UUID made of 16 random bytes, for an ID or a secret."""
    return str(UUID(bytes=random, version=4))


def tokens_by_hash(tokens: Iterable[Token]) -> Map[bytes, str]:
    """Return the accessor IDs of ``tokens`` by the hash of the secret."""
    return Map({token.secret_hash: token.accessor_id for token in tokens if token.secret_hash})


def earliest_expiry(acl: ACLState) -> int | None:
    """Return the instant at which the first token or join token expires."""
    expiries = (each.expires_at for each in (*acl.tokens.values(), *acl.hosts.values()))
    return min((each for each in expiries if each is not None), default=None)


def _digest(*parts: str) -> bytes:
    return hashlib.blake2b("".join(parts).encode(), digest_size=HASH_BYTES).digest()
