"""Access control: callers, permissions, and decisions by the rules of policies. Pure functions.

Rules have Consul's meaning. A rule for the exact name comes before the rule for the longest prefix. Of several rules for the
same name, deny wins, then write, list and read. The default policy decides the rest, but it never grants management (``acl``).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from enum import StrEnum

import msgspec

from caserver.common.text.fields import Secret
from caserver.server.state.stored.acl import DENY, LIST, READ, WRITE, Grant

_RANK = {READ: 1, LIST: 2, WRITE: 3}
_PRECEDENCE = (READ, LIST, WRITE, DENY)  # later ones win

MANAGEMENT_RULES = """
acl = "write"
agent_prefix "" {
	policy = "write"
}
event_prefix "" {
	policy = "write"
}
key_prefix "" {
	policy = "write"
}
keyring = "write"
node_prefix "" {
	policy = "write"
}
operator = "write"
query_prefix "" {
	policy = "write"
}
service_prefix "" {
	policy = "write"
	intentions = "write"
}
session_prefix "" {
	policy = "write"
}"""  # Consul's, to the letter


class Caller(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The client of a request, as it travels to the leader."""

    token: Secret | None = None
    source: str = ""  # "server address:port", for logs and the audit trail
    request_id: str = ""  # hex; the server that accepts the request draws it, and every retry carries it


class Resource(StrEnum):
    """Resources that permissions refer to."""

    ACL = "acl"
    OPERATOR = "operator"
    AGENT = "agent"
    NODE = "node"
    SERVICE = "service"


class Permission(msgspec.Struct, frozen=True):
    """Access to a resource that a caller needs: ``read`` or ``write``."""

    resource: Resource
    access: str
    name: str = ""  # of the service, agent or node; empty if there is none, or if it is not known yet
    always: bool = False  # also needed while ACLs are off

    def of(self, name: str) -> Permission:
        """Return the same permission for one name."""
        return Permission(self.resource, self.access, name, self.always)

    def __str__(self) -> str:
        return f"{self.resource}:{self.access}" + (f" on {self.name}" if self.name else "")


MANAGEMENT = Permission(Resource.ACL, WRITE)
ACL_READ = Permission(Resource.ACL, READ)
ACL_MODE = Permission(Resource.ACL, WRITE, always=True)  # otherwise anybody could turn ACLs on and lock everybody out
OPERATOR_READ = Permission(Resource.OPERATOR, READ)
OPERATOR_WRITE = Permission(Resource.OPERATOR, WRITE)
AGENT_READ = Permission(Resource.AGENT, READ)  # for the server that answers
AGENT_WRITE = Permission(Resource.AGENT, WRITE)
NODE_READ = Permission(Resource.NODE, READ)  # for the server that answers
SERVICE_WRITE = Permission(Resource.SERVICE, WRITE)  # the name of the service comes from the request


class Rules(msgspec.Struct, frozen=True):
    """The merged rules of a token's policies."""

    exact: Mapping[tuple[str, str], str] = msgspec.field(default_factory=dict)  # (resource, name) -> access
    prefixes: Mapping[tuple[str, str], str] = msgspec.field(default_factory=dict)
    lengths: tuple[int, ...] = ()  # of the prefixes, longest first
    somewhere: frozenset[tuple[str, str]] = frozenset()  # (resource, access) that a rule grants for any name

    @classmethod
    def of(cls, grants: Iterable[Grant]) -> Rules:
        """Merge the grants of all policies."""
        exact: dict[tuple[str, str], str] = {}
        prefixes: dict[tuple[str, str], str] = {}
        for grant in grants:
            target = prefixes if grant.prefix else exact
            key = (grant.resource, grant.name)
            target[key] = max(target.get(key, READ), grant.access, key=_PRECEDENCE.index)
        lengths = tuple(sorted({len(name) for _, name in prefixes}, reverse=True))
        given = {(resource, access) for (resource, _), access in (*exact.items(), *prefixes.items())}
        somewhere = {(resource, each) for resource, access in given for each in _RANK if covers(access, each)}
        return cls(exact, prefixes, lengths, frozenset(somewhere))

    def access(self, resource: str, name: str) -> str | None:
        """Return the access of the most specific rule; None if no rule matches."""
        found = self.exact.get((resource, name))
        if found is not None:
            return found
        for length in self.lengths:
            found = self.prefixes.get((resource, name[:length]))
            if found is not None and length <= len(name):
                return found
        return None


def authorize(rules: Rules, permission: Permission, *, default_allow: bool) -> bool:
    """Whether ``rules`` grant ``permission``; without a matching rule ``default_allow`` decides, except for management."""
    access = rules.access(permission.resource, permission.name)
    if access is None:
        return default_allow and permission.resource is not Resource.ACL
    return covers(access, permission.access)


def could_authorize(rules: Rules, permission: Permission, *, default_allow: bool) -> bool:
    """Whether ``rules`` grant ``permission`` for any name; if not, the request need not be parsed."""
    return default_allow or (permission.resource, permission.access) in rules.somewhere


def covers(access: str, needed: str) -> bool:
    """Whether the access of a rule includes the needed access."""
    return access != DENY and _RANK[access] >= _RANK[needed]
