"""Tokens, policies and the ACL mode, as the cluster replicates them.

A token is stored with a keyed hash of its secret, never with the secret. A policy is stored with the grants that its
rules were parsed to, so that servers of different versions decide alike.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Mapping, Sequence
from functools import reduce
from itertools import repeat
from typing import Any
from uuid import UUID

from immutables import Map
from msgspec import UNSET, UnsetType
from msgspec.json import encode
from msgspec.structs import replace

from caserver.server.state.stored.login import HOST_METHOD, AuthMethod, BindingRule, Host, Principal
from caserver.server.state.stored.value import Value

ANONYMOUS_ID = "00000000-0000-0000-0000-000000000002"
ANONYMOUS_DESCRIPTION = "Anonymous Token"
INITIAL_DESCRIPTION = "Initial Management Token"
MANAGEMENT_ID = "00000000-0000-0000-0000-000000000001"
MANAGEMENT_NAME = "global-management"
MANAGEMENT_DESCRIPTION = "Builtin Policy that grants unlimited access"
RESERVED_PREFIX = "00000000-0000-0000-0000-0000000000"  # of the ids of built-in tokens and policies
HASH_BYTES = 32
TOKENS_RESERVED = 2  # for each host: the one in use, and the next one
_HOST_BYTES, _HOST_TOKEN_BYTES = 256, 380  # stored at most, without the services and the description of the host
# Members that only some hosts have.
HOST_OPTIONS = (
    "name",
    "uses",
    "joined_with",
    "follows",
    "contacts",
    "claims",
    "principal",
    "kept_until",
    "ephemeral_until",
)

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


class ServiceIdentity(Value, frozen=True, array_like=True, gc=False):
    """Permissions of one service and its proxy, without a policy."""

    service: str
    datacenters: tuple[str, ...] = ()  # empty: everywhere


class Token(Value, frozen=True, gc=False):  # gc: as for ``LeafBatch``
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
    subject_claim: str | UnsetType = UNSET  # the claim in ``subject`` if it names a machine, and is not `sub`; level 4

    def __repr__(self) -> str:  # without the hash of the secret
        return f"Token({self.accessor_id!r}, description={self.description!r}, policies={self.policies!r})"

    @property
    def hash(self) -> bytes:
        """The hash by which Consul compares tokens."""
        reach = "local" if self.local else "global"
        identities = [part for each in self.service_identities for part in (each.service, *each.datacenters)]
        return _digest(self.description, reach, *self.policies, *identities)

    @property
    def ends_at(self) -> int | None:
        """As ``Host.ends_at``."""
        return self.expires_at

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


Group = Mapping[str | bytes, int]  # accessor ID of a token -> 0; credential of a host -> bytes of one of its tokens


class Lookup(Value, frozen=True):
    """Finds tokens and hosts without a scan. It is neither stored nor hashed; ``reindexed`` keeps it up to date."""

    subjects: Map[tuple[str, str], Group] = Map()  # by auth method in lower case and subject; a host is with its tokens
    expiring: Map[int, Group] = Map()  # by instant
    size: int = 0  # bytes of the stored tokens and hosts, and of the tokens that are reserved for hosts
    names: Map[str, Group] = Map()  # hosts by name in lower case
    claimed: Map[str, Group] = Map()  # hosts by granted name
    principals: Map[Principal, Group] = Map()  # hosts by the machine that has joined with a JWT


class ACLState(Value, frozen=True):
    """Everything about access control: its mode, tokens and policies, and who may log in."""

    tokens: Map[str, Token] = Map()  # by accessor ID
    policies: Map[str, Policy] = Map()  # by id
    hosts: Map[bytes, Host] = Map()  # by credential
    auth_methods: Map[str, AuthMethod] = Map()  # by name in lower case
    binding_rules: Map[str, BindingRule] = Map()  # by ID
    by_hash: Map[bytes, str] = Map()  # secret hash -> accessor ID; derived from ``tokens``
    next_expiry: int | None = None  # earliest end of a token or host; derived from both
    index: int = 0  # of the last change
    bootstrap_index: int = 0  # of the latest bootstrap, or of a restore since; 0: no management token was created
    mode: ACLMode | None = None  # None: not stored yet, each server uses its own file
    derived: Any = UNSET  # ``lookup``; UNSET while it is empty, and in stored states

    @property
    def lookup(self) -> Lookup:
        """The indexes of tokens and hosts."""
        return self.derived or Lookup()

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
        for key in self.lookup.subjects.get((HOST_METHOD, host_id), ()):  # a census calls this for each holder
            if isinstance(key, bytes):
                return self.hosts[key]
        return None

    def hosts_named(self, name: str) -> list[Host]:
        """Return the hosts and join tokens with this name, in any case."""
        return self.hosts_in(self.lookup.names.get(name.lower(), {}))

    def host_of(self, principal: Principal) -> Host | None:
        """Return the host of a machine that has joined with a JWT."""
        return next(iter(self.hosts_in(self.lookup.principals.get(principal, {}))), None)

    def group(self, method: str, subject: str) -> Group:
        """Return the keys of the tokens that a subject got from an auth method; for a host, also its own key."""
        return self.lookup.subjects.get((method.lower(), subject), {})

    def tokens_in(self, keys: Collection[str | bytes]) -> list[Token]:
        """Return the tokens of a group, in any order."""
        return [self.tokens[each] for each in keys if isinstance(each, str)]

    def hosts_in(self, keys: Collection[str | bytes]) -> list[Host]:
        """Return the hosts of a group, in any order."""
        return [self.hosts[each] for each in keys if isinstance(each, bytes)]


def new_id(random: bytes) -> str:
    """Return a UUID made of 16 random bytes, for an ID or a secret."""
    return str(UUID(bytes=random, version=4))


def with_tokens(acl: ACLState, new: Sequence[Token] = (), gone: Sequence[Token] = ()) -> ACLState:
    """Return ``acl`` without the tokens ``gone``, and with the ``new`` ones. A changed token belongs in both."""
    tokens, by_hash = acl.tokens.mutate(), acl.by_hash.mutate()
    for token in gone:
        del tokens[token.accessor_id]
        by_hash.pop(token.secret_hash, None)
    for token in new:
        tokens[token.accessor_id] = token
        if token.secret_hash:
            by_hash[token.secret_hash] = token.accessor_id
    return reindexed(replace(acl, tokens=tokens.finish(), by_hash=by_hash.finish()), new, gone)


def with_hosts(acl: ACLState, new: Sequence[Host] = (), gone: Sequence[Host] = ()) -> ACLState:
    """As ``with_tokens``, for hosts. Their tokens stay."""
    hosts = acl.hosts.mutate()
    for host in gone:
        del hosts[host.credential]
    hosts.update({host.credential: host for host in new})
    return reindexed(replace(acl, hosts=hosts.finish()), new, gone)


def reindexed(acl: ACLState, new: Sequence[Token | Host], gone: Sequence[Token | Host]) -> ACLState:
    """Return ``acl`` with the ``lookup`` and ``next_expiry`` that follow from a change of its tokens or hosts."""
    former, size = acl.lookup, acl.lookup.size
    subjects, expiring, names = _Changes(former.subjects), _Changes(former.expiring), _Changes(former.names)
    claimed, principals = _Changes(former.claimed), _Changes(former.principals)
    for sign, items in ((-1, gone), (1, new)):
        for item in items:
            subject, key, value = _place(item)
            size += sign * stored_size(item)
            own, principal, granted = _names(item)
            for groups, name in (
                (subjects, subject if subject[0] else None),
                (expiring, item.ends_at),
                (names, own),
                (principals, principal),
                *zip(repeat(claimed), granted),
            ):
                if name is not None and sign > 0:
                    groups[name][key] = value
                elif name is not None:
                    del groups[name][key]
    size += sum(_reserved(group) - _reserved(former.subjects.get(name, {})) for name, group in subjects.items())
    lookup = Lookup(
        subjects.applied(), expiring.applied(), size, names.applied(), claimed.applied(), principals.applied()
    )
    instants: Collection[int] = lookup.expiring  # a day has 86,400 at most, whatever the number of hosts
    if acl.next_expiry is not None and acl.next_expiry in instants:
        instants = [acl.next_expiry, *(at for each in new if (at := each.ends_at) is not None)]
    return replace(acl, derived=lookup if size else UNSET, next_expiry=min(instants, default=None))


def stored_size(item: Value) -> int:
    """Return the bytes of an item in a stored state. For a host it is a bound that only a new contact changes."""
    if not isinstance(item, Host):
        return len(encode(item)) + 1
    optional = {name: value for name in HOST_OPTIONS if (value := getattr(item, name)) is not UNSET}
    return _HOST_BYTES + len(encode((item.description, item.services))) + (len(encode(optional)) if optional else 0)


def host_token_size(host: Host) -> int:
    """Return a bound for the ``stored_size`` of a token of this host."""
    return _HOST_TOKEN_BYTES + sum(len(each) + len('["",[]],') for each in host.services)


def _names(item: Token | Host) -> tuple[str | None, Principal | None, Collection[str]]:
    """Return the keys of a host in the indexes: its own name, its machine, and its granted names."""
    if not isinstance(item, Host):
        return None, None, ()
    return item.name.lower() if item.name else None, item.principal or None, {each.name for each in item.claims or ()}


def _place(item: Token | Host) -> tuple[tuple[str, str], str | bytes, int]:
    """Return the subject of an item, and its key and value in a ``Group``."""
    if isinstance(item, Host):
        return (HOST_METHOD, item.id), item.credential, host_token_size(item)
    return (item.auth_method.lower(), item.subject), item.accessor_id, 0


class _Changes(dict[Any, dict[str | bytes, int]]):
    """Copies of the groups that change."""

    def __init__(self, groups: Map[Any, Group]) -> None:
        self._groups = groups

    def __missing__(self, name: object) -> dict[str | bytes, int]:
        return self.setdefault(name, dict(self._groups.get(name, ())))

    def applied(self) -> Map[Any, Group]:
        return reduce(Map.delete, [name for name, group in self.items() if not group], self._groups.update(self))


def _reserved(group: Group) -> int:
    """Return the bytes of the reserved tokens that the host of a group does not have yet."""
    missing = 1 + TOKENS_RESERVED - len(group)
    return missing * sum(group.values()) if missing > 0 else 0


def _digest(*parts: str) -> bytes:
    return hashlib.blake2b("".join(parts).encode(), digest_size=HASH_BYTES).digest()
