"""The objects of a state, as the plan of a restore lists them.

The plan compares whole objects, apart from their bookkeeping. So it shows a new field of an object without a change here.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from hashlib import sha256
from typing import Literal

from msgspec import Struct

from caserver.common.text.fields import short_duration
from caserver.server.state.machine.claims import granted_services
from caserver.server.state.machine.federation_apply import partners_of
from caserver.server.state.machine.members import MEMBERS, Plan
from caserver.server.state.machine.revocation import is_unfinished
from caserver.server.state.machine.rows import require_rows
from caserver.server.state.stored.acl import ACLState
from caserver.server.state.stored.login import HOST_METHOD
from caserver.server.state.stored.model import CAState

Kind = Literal[
    "root",
    "token",
    "policy",
    "auth method",
    "binding rule",
    "host",
    "join token",
    "grant",
    "partner",
    "setting",
    "denial",
    "CSR",
    "cleanup",
    "revocation",
]

_INDEXES = frozenset({"create_index", "modify_index"})
# The plan names the active root by an effect of its own. A new cluster secret changes the bytes of a key.
_OF_ROOT = _INDEXES | {
    *("active", "activated_at", "rotated_out_at", "sealed_key", "below"),
    *("leaf_not_after_max", "leaf_ttl_max", "live_by_hour"),
}
_OF_HOST = _INDEXES | {"proved_at", "contacts", "follows", "kept_until", "ephemeral_until"}  # each login sets these


class Item(Struct, frozen=True):
    """One object of a state."""

    kind: Kind
    id: str
    description: str
    value: object = None
    bookkeeping: frozenset[str] = _INDEXES  # fields of ``value`` that do not count
    if_changed: str = ""  # replaces the description

    @property
    def key(self) -> tuple[Kind, str]:
        """Its identity in all states. A join token becomes a host."""
        return "host" if self.kind == "join token" else self.kind, self.id

    def differs_from(self, other: Item) -> bool:
        """Return whether the object has changed in more than its bookkeeping."""
        if self.value == other.value or not isinstance(self.value, Struct):
            return self.value != other.value
        names = (name for name in self.value.__struct_fields__ if name not in self.bookkeeping)
        return any(getattr(self.value, name) != getattr(other.value, name) for name in names)


_Lister = Callable[[CAState, int], Iterable[Item]]  # gets the state and the time


def _root_items(state: CAState, _now: int) -> Iterator[Item]:
    for root in state.roots:
        changed = f"{root.name}: it gets another intermediate, or other cross-signed certificates"
        yield Item("root", root.id, root.name, root, _OF_ROOT, changed)


def _cleanup_items(state: CAState, _now: int) -> Iterator[Item]:
    """Yield the cleanups that call a provider. One that an operator has abandoned may fail again."""
    for each in state.cleanups:
        if each.backend or each.destroys:
            yield Item(
                "cleanup", each.id, f"the leader removes a former key at the provider {each.configuration.provider}"
            )


def _csr_items(state: CAState, _now: int) -> Iterator[Item]:
    if pending := state.pending_key:
        yield Item("CSR", sha256(pending.public_key).hexdigest()[:16], "it waits for the signature of another CA")


def _jwt_items(state: CAState, _now: int) -> Iterator[Item]:
    """Yield the settings of JWT-SVIDs. A warning names the loss of their keys."""
    if state.jwt and (settings := state.jwt.settings):
        parts = settings.url, settings.algorithm, short_duration(settings.ttl)
        yield Item("setting", "jwt-issuer", ", ".join(filter(None, parts)), settings)


def _revocation_items(state: CAState, _now: int) -> Iterator[Item]:
    """Yield what an unfinished revocation must end."""
    if state.revocation and is_unfinished(state):
        for each in state.revocation.stolen:
            yield Item("revocation", each.id or each.kind, f"of {each}; it is unfinished")


def _denial_items(state: CAState, _now: int) -> Iterator[Item]:
    for service in state.denied:
        yield Item("denial", service, "this service gets no new leaves")


def _grant_items(state: CAState, _now: int) -> Iterator[Item]:
    for name, (grant, key_type) in granted_services(state).items():
        parts = [*(each.name for each in grant.claims), short_duration(grant.ttl) if grant.ttl else "", key_type]
        yield Item("grant", name, ", ".join(filter(None, parts)), (grant, key_type))


def _partner_items(state: CAState, _now: int) -> Iterator[Item]:
    for each in partners_of(state):
        yield Item("partner", each.trust_domain, ", ".join(each.services), each, frozenset({"is_from_backup"}))


def _token_items(state: CAState, now: int) -> Iterator[Item]:
    """Tokens of hosts are left out: a host gets new ones by itself."""
    for name, token in state.acl.tokens.items():
        if token.auth_method != HOST_METHOD and not token.is_expired(now):
            yield Item("token", name, token.description, token)


def _host_items(state: CAState, now: int) -> Iterator[Item]:
    for host in state.acl.hosts.values():
        if host.expires_at is None or host.expires_at > now:
            names = (*host.services, *(f"{each.service}={each.name}" for each in host.claims or ()))
            described = f"{host.name or host.description} ({', '.join(names)})".lstrip()
            yield Item("host" if host.expires_at is None else "join token", host.id, described, host, _OF_HOST)


_ACL_LISTERS: Mapping[str, _Lister] = {
    "tokens": _token_items,
    "hosts": _host_items,
    "policies": lambda state, _: (Item("policy", name, each.name, each) for name, each in state.acl.policies.items()),
    "auth_methods": lambda state, _: (
        Item("auth method", each.name, each.description, each) for each in state.acl.auth_methods.values()
    ),
    "binding_rules": lambda state, _: (
        Item("binding rule", name, each.description, each) for name, each in state.acl.binding_rules.items()
    ),
    "mode": lambda state, _: [Item("setting", "acl", str(mode), mode)] if (mode := state.acl.mode) else [],
}
_OF_ACL = ("by_hash", "next_expiry", "index", "bootstrap_index", "derived")  # bookkeeping
require_rows("_ACL_LISTERS", declared=ACLState.__struct_fields__, rows=(*_ACL_LISTERS, *_OF_ACL))

_LISTERS: Mapping[str, _Lister] = {
    "roots": _root_items,
    "cleanups": _cleanup_items,
    "pending_key": _csr_items,
    "jwt": _jwt_items,
    "revocation": _revocation_items,
    "acl": lambda state, now: (item for lister in _ACL_LISTERS.values() for item in lister(state, now)),
    "denied": _denial_items,
    "grants": _grant_items,
    "federation": _partner_items,
}
require_rows("_LISTERS", declared=(name for name, each in MEMBERS.items() if each.plan is Plan.LISTED), rows=_LISTERS)


def items_of(state: CAState, now: int) -> dict[tuple[Kind, str], Item]:
    """Return the objects of all listed members by their keys."""
    return {item.key: item for lister in _LISTERS.values() for item in lister(state, now)}
