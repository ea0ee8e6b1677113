"""What tokens gain and lose when their policies change. All policies and services of a token count, as at the servers."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import cache, cached_property
from http import HTTPStatus
from typing import TYPE_CHECKING, NamedTuple

from caserver.cli.apply.cluster import Cluster
from caserver.cli.apply.plan import Access
from caserver.cli.calls import routes
from caserver.cli.calls.api import CallFailed
from caserver.cli.calls.retries import status_of
from caserver.cli.printers.lists import SHORT_ID
from caserver.errors import ErrorCode, InvalidRequest
from caserver.server.acl.gate import grants_of_identity
from caserver.server.acl.permissions import MANAGEMENT_RULES, Permission, Resource, Rules, authorize
from caserver.server.acl.policy_text import parse_rules
from caserver.server.state.stored.acl import ANONYMOUS_ID, MANAGEMENT_ID, READ, WRITE, Grant, ServiceIdentity

if TYPE_CHECKING:
    from caserver.common.answers.acl import TokenAnswer

_NONE = "none"
_ORDER = (_NONE, READ, WRITE)
_FOR_APPLY = (Resource.ACL, Resource.OPERATOR)


class Policy(NamedTuple):
    """The content of a policy."""

    description: str
    rules: str
    datacenters: tuple[str, ...] = ()


ByID = Mapping[str, Policy | None]  # None: deleted


class _Shift(NamedTuple):
    """A change of a token's access to one resource."""

    resource: str  # such as service(web*)
    before: str
    after: str

    @property
    def is_loss(self) -> bool:
        return _ORDER.index(self.after) < _ORDER.index(self.before)


class TokenAccess:
    """Compares the permissions of tokens before and after some edits of policies."""

    def __init__(self, cluster: Cluster, policies: ByID) -> None:
        self._cluster = cluster
        self._policies = {**policies, MANAGEMENT_ID: Policy("", MANAGEMENT_RULES)}
        self._tokens: dict[str, list[TokenAnswer]] = {}  # by policy ID

    @cached_property
    def _caller(self) -> TokenAnswer:
        return own_token(self._cluster)

    @cached_property
    def _default_allow(self) -> bool:
        """Whether the default policy is allow. A caller who may not read that setting assumes deny."""
        try:
            return self._cluster.read(routes.GET_AGENT_SELF)["DebugConfig"].get("ACLDefaultPolicy") == "allow"
        except CallFailed as exc:
            if status_of(exc) != HTTPStatus.FORBIDDEN:
                raise
            return False

    def lost_by_caller(self, edits: ByID) -> str:
        """Return the permissions that ``apply`` needs, and that the caller loses; empty if there are none."""
        shifts = self._shifts(self._caller, edits)
        return " and ".join(
            f'{shift.resource} = "{shift.before}"' for shift in shifts if shift.is_loss and shift.resource in _FOR_APPLY
        )

    def tokens_with(self, policy_id: str) -> list[TokenAnswer]:
        """Return the tokens that have a policy."""
        if policy_id not in self._tokens:
            self._tokens[policy_id] = self._cluster.read(routes.GET_ACL_TOKENS, {"policy": policy_id})
        return self._tokens[policy_id]

    def changes(self, edits: ByID) -> Iterator[Access]:
        """Yield what each token of the edited policies gains and loses."""
        lists = map(self.tokens_with, edits)
        for token in {token["AccessorID"]: token for tokens in lists for token in tokens}.values():
            for shift in self._shifts(token, edits):
                what = f"access to {shift.resource}: {shift.before} -> {shift.after}"
                yield Access(_title(token), "loses" if shift.is_loss else "gains", what)

    def _shifts(self, token: TokenAnswer, edits: ByID) -> Iterator[_Shift]:
        old = self._grants(token, {})
        new = self._grants(token, edits)
        old_rules = Rules.of(old)
        new_rules = Rules.of(new)
        for resource, name, is_prefix in sorted({(rule.resource, rule.name, rule.prefix) for rule in old | new}):
            sample = name + "\0" * is_prefix  # a name that no more specific rule has
            before = self._access(old_rules, resource, sample)
            after = self._access(new_rules, resource, sample)
            if before != after:
                yield _Shift(resource + (f"({name}{'*' * is_prefix})" if sample else ""), before, after)

    def _access(self, rules: Rules, resource: str, name: str) -> str:
        asked = (Permission(Resource(resource), access, name) for access in (WRITE, READ))
        allowed = (wanted for wanted in asked if authorize(rules, wanted, default_allow=self._default_allow))
        return next((permission.access for permission in allowed), _NONE)

    def _grants(self, token: TokenAnswer, edits: ByID) -> set[Grant]:
        found: set[Grant] = set()
        for link in token.get("Policies", ()):
            policy = edits.get(link["ID"], self._policies.get(link["ID"]))
            if policy and self._is_here(policy.datacenters):
                found.update(_grants_of(policy.rules))
        for identity in token.get("ServiceIdentities", ()):
            if self._is_here(tuple(identity.get("Datacenters", ()))):
                found.update(grants_of_identity(ServiceIdentity(identity["ServiceName"])))
        return found

    def _is_here(self, datacenters: tuple[str, ...]) -> bool:
        return not datacenters or self._cluster.datacenter in datacenters


@cache
def _grants_of(rules: str) -> tuple[Grant, ...]:
    """An earlier release may have stored rules that this one refuses. They count as the most that they could grant."""
    with suppress(InvalidRequest):
        return parse_rules(rules)
    return parse_rules(MANAGEMENT_RULES)


def _title(token: TokenAnswer) -> str:
    if token["AccessorID"] == ANONYMOUS_ID:
        return "every caller without a token"
    return f"token {token['AccessorID'][:SHORT_ID]}" + (f" ({token['Description']})" if token["Description"] else "")


def own_token(cluster: Cluster) -> TokenAnswer:
    """Return the token of the caller, which is the anonymous one if the caller sends none."""
    try:
        return cluster.read(routes.GET_ACL_TOKEN_SELF)
    except CallFailed as exc:
        if exc.cause.code is not ErrorCode.UNKNOWN_TOKEN:
            raise
    return cluster.read(routes.GET_ACL_TOKEN_BY_ACCESSOR_ID.of(ANONYMOUS_ID))
