"""Converts Consul's tokens and policies.

A token comes with all its rules, or not at all. Any missing rule could give it more permissions: even ``read`` limits a
``write`` on a shorter prefix, and the default policy ``allow``.

A token is also left out if its meaning is unclear: it has an unknown member or template, the same template for this
datacenter and only for others, or ``"Write"`` in one policy and ``read`` for the same name in another policy. If the
anonymous token cannot come along, it is denied everything.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from uuid import NAMESPACE_URL, uuid5

from msgspec import Struct

from caserver.common.text.fields import Secret
from caserver.errors import InvalidArchive, InvalidRequest
from caserver.server.acl.binding_rules import SERVICE_NAME
from caserver.server.acl.gate import grants_of_identity
from caserver.server.acl.permissions import MANAGEMENT_RULES
from caserver.server.acl.policy_text import FAULTS_MAX, overruled, parse_rules, read_rules
from caserver.server.imports.consul import records
from caserver.server.state.stored.acl import ANONYMOUS_ID, MANAGEMENT_ID, READ, Grant, Policy, ServiceIdentity, Token

LINKS_MAX = 500_000  # each token gets a copy of the links of its roles
_NO_OPERATOR = 'operator = "deny"\n'
_READS_MORE = "operator:read also shows the CA configuration and all services here"
_RULE = '{} "{}" {{ policy = "{}" }}\n'
_NOTHING = _NO_OPERATOR + "".join(_RULE.format(f"{each}_prefix", "", "deny") for each in ("agent", "node", "service"))

_NAME = "NAME"  # in the rules of a template: the place of its variable
_SERVICE, _NODE = "builtin/service", "builtin/node"
_AGENTS, _NODES, _SERVICES = (_RULE.format(f"{each}_prefix", "", "read") for each in ("agent", "node", "service"))
_NOMAD = _AGENTS + _NODES + _RULE.format("service_prefix", "", "write")
# What each template of Consul grants on our resources. ``_SERVICE`` is a service identity.
_TEMPLATES = {
    _NODE: _RULE.format("node", _NAME, "write") + _SERVICES,
    "builtin/api-gateway": _RULE.format("service", _NAME, "write") + _NODES + _SERVICES,
    "builtin/dns": _NODES + _SERVICES,
    "builtin/nomad-client": _NOMAD,
    "builtin/nomad-server": 'acl = "write"\n' + _NOMAD,
    "builtin/workload-identity": _RULE.format("identity", _NAME, "write"),
}
_PLAIN_NAME = re.compile(r"[\w.-]{1,256}", re.ASCII)  # Consul puts a name into the rules without escaping it


class _LeftOut(Exception):
    """All reasons why a token does not come along."""


class _Given(Struct, frozen=True):
    """The permissions of a token and its roles together, in all datacenters."""

    holders: list[records.Role]  # the token, then its roles
    policy_ids: list[str]
    services: list[records.Identity]
    nodes: list[records.Identity]
    templated: list[records.Identity]

    @classmethod
    def of(cls, holders: list[records.Role]) -> _Given:
        return cls(
            holders=holders,
            policy_ids=[*dict.fromkeys(link.id for holder in holders for link in holder.policies)],
            services=[each for holder in holders for each in holder.service_identities],
            nodes=[each for holder in holders for each in holder.node_identities],
            templated=[each for holder in holders for each in holder.templated_policies],
        )


class Access:
    """The tokens and policies of a snapshot that come along, and the reasons for the others."""

    def __init__(self, found: records.Records, *, saved_at: int) -> None:
        self.policies: dict[str, Policy] = {}  # by ID
        self.tokens: list[tuple[Token, Secret]] = []  # without the hash of the secret
        self.left_out: list[tuple[str, str]] = []  # what, and why
        self._datacenter, self._saved_at = found.datacenter, saved_at
        self._roles = {each.id: each for each in found.of(records.Role)}
        self._refused: dict[str, str] = {}  # ID -> name of the policies that are left out, but apply in this datacenter
        self._operator: dict[str, set[str]] = {}  # ID of a policy -> its access to ``operator`` in this datacenter
        self._overruling: dict[str, frozenset[Grant]] = {}  # by the ID of a policy that applies and has any
        for policy in found.of(records.Policy):
            self._add_policy(policy)
        links = 0
        for token in found.of(records.Token):
            links += sum(
                len(each.policies) + len(each.service_identities + each.node_identities + each.templated_policies)
                for each in self._with_roles(token)
            )
            if links > LINKS_MAX:
                problem = f"with their roles, the tokens have more than {LINKS_MAX} policies and identities"
                raise InvalidArchive(f"{problem}; delete some, and save again")
            self._add_token(token)

    def _is_here(self, datacenters: tuple[str, ...]) -> bool:
        return not datacenters or self._datacenter in datacenters

    def _add_policy(self, given: records.Policy) -> None:
        applies, faults = self._is_here(given.datacenters), _unknown([given])
        rules = MANAGEMENT_RULES if given.id == MANAGEMENT_ID else given.rules
        try:
            reading = read_rules(rules)
        except InvalidRequest as exc:
            faults += str(exc).split("\n")
        if faults:
            self.left_out.append((f"policy {given.name}", "; ".join(faults)))
            if applies:
                self._refused[given.id] = given.name
            return
        grants = reading.grants
        self._operator[given.id] = {each.access for each in grants if applies and each.resource == "operator"}
        if applies and reading.overruling:
            self._overruling[given.id] = reading.overruling
        self.policies[given.id] = Policy(
            given.id, given.name, given.description, rules, grants, given.datacenters, 1, 1
        )

    def _add_token(self, given: records.Token) -> None:
        try:
            policies, identities = self._permissions(given)
        except _LeftOut as exc:
            if given.accessor_id != ANONYMOUS_ID:
                self.left_out.append((f"token {given.accessor_id or 'without accessor ID'}", str(exc)))
                return
            self.left_out.append(("permissions of the anonymous token", f"{exc}; it is denied everything"))
            policies, identities = [self._policy("nothing", "Replaces Consul's anonymous permissions", _NOTHING)], []
        if {access for each in policies for access in self._operator.get(each, ())} == {READ}:
            policies.append(self._policy("no-operator", f"Added to tokens of Consul: {_READS_MORE}", _NO_OPERATOR))
            remedy = f"to allow that, remove the policy {self.policies[policies[-1]].name} from the token"
            self.left_out.append((f"operator:read of token {given.accessor_id}", f"{_READS_MORE}; {remedy}"))
        token = Token(
            accessor_id=given.accessor_id,
            secret_hash=b"",
            description=given.description,
            policies=tuple(dict.fromkeys(policies)),
            service_identities=tuple(dict.fromkeys(identities)),
            local=given.local,
            created_at=max(given.create_time, 0),
            expires_at=given.expiration_time,
            create_index=1,
            modify_index=1,
        )
        self.tokens.append((token, Secret(given.secret_id)))

    def _permissions(self, token: records.Token) -> tuple[list[str], list[ServiceIdentity]]:
        """Return the policies and service identities of a token and its roles. Links to deleted policies have no effect.

        _LeftOut unless every rule comes along: without one of its rules, the token could have more permissions.
        """
        given = _Given.of(self._with_roles(token))
        templated = self._templated_here(given)
        _require_none(*self._faults(token, given, templated))
        services = [ServiceIdentity(each.service_name, each.datacenters) for each in given.services]
        policies = [each for each in given.policy_ids if each in self.policies]
        for each in templated:
            if each.template_name == _SERVICE:
                services.append(ServiceIdentity(_name(each)))
            else:
                policies.append(self._rendered(each))
        _require_none(*self._overruled(policies, services))
        return policies, services

    def _with_roles(self, token: records.Token) -> list[records.Role]:
        """Return a token and its roles. Links to deleted roles have no effect."""
        return [token, *(self._roles[link.id] for link in token.roles if link.id in self._roles)]

    def _templated_here(self, given: _Given) -> list[records.Identity]:
        """Return the templated policies that apply in this datacenter. A node identity counts as such a policy."""
        templated = [each for each in given.templated if self._is_here(each.datacenters)]
        names = (each.node_name for each in given.nodes if each.datacenter == self._datacenter)
        return templated + [records.Identity(template_name=_NODE, template_variables={"Name": name}) for name in names]

    def _faults(self, token: records.Token, given: _Given, templated_here: list[records.Identity]) -> Iterator[str]:
        """Yield each reason why the permissions of a token cannot be converted exactly."""
        yield from self._unusable(token)
        yield from _unknown(given.holders)
        for policy_id in given.policy_ids:
            if policy_id in self._refused:
                yield f"its policy {self._refused[policy_id]} is left out"
        yield from self._identity_faults(given.services)
        yield from self._ambiguous(given.templated)
        for each in templated_here:
            yield from _template_faults(each)

    def _unusable(self, token: records.Token) -> Iterator[str]:
        if token.rules or not token.accessor_id or not token.secret_id:
            yield "it is a legacy token; give it policies in Consul first"
        if token.expiration_time is not None and token.expiration_time <= self._saved_at:
            yield "it has expired"
        if token.auth_method and token.expiration_time is None:
            yield f"it came from the auth method {token.auth_method}, and only a logout there would end it"

    def _identity_faults(self, identities: list[records.Identity]) -> Iterator[str]:
        elsewhere = {each.service_name for each in identities if not self._is_here(each.datacenters)}
        for each in identities:
            if not SERVICE_NAME.fullmatch(each.service_name):
                yield f"its service identity {each.service_name} is invalid"
            # Versions of Consul differ in how they merge an identity for all datacenters with one for some.
            if each.service_name in elsewhere and not each.datacenters:
                yield f"its service identity {each.service_name} is ambiguous: it is given with and without datacenters"

    def _ambiguous(self, templated: list[records.Identity]) -> Iterator[str]:
        """Consul keeps only one of equal templated policies, whatever their datacenters are."""
        seen: dict[tuple[str, str], bool] = {}
        for each in templated:
            is_here = self._is_here(each.datacenters)
            if seen.setdefault((each.template_name, _name(each) if _takes_name(each) else ""), is_here) != is_here:
                yield f"its templated policy {each.template_name} is ambiguous: one of two is only for other datacenters"

    def _overruled(self, policies: list[str], services: list[ServiceIdentity]) -> Iterator[str]:
        """Yield the places where Consul does not let ``write`` win over the ``read`` of another policy."""
        limited = [each for each in policies if each in self._overruling]
        if not limited:
            return
        found = (self.policies[each] for each in policies)
        grants = {grant for each in found if self._is_here(each.datacenters) for grant in each.grants}
        grants.update(*(grants_of_identity(each) for each in services if self._is_here(each.datacenters)))
        for key in limited:
            for each in sorted(self._overruling[key] & grants):
                yield f"{overruled(each)} in the policy {self.policies[key].name}"

    def _rendered(self, templated: records.Identity) -> str:
        """Return the ID of the policy for a templated policy or a node identity."""
        rules, title = _TEMPLATES[templated.template_name], templated.template_name.removeprefix("builtin/")
        description = "Node identity" if templated.template_name == _NODE else f"Template {templated.template_name}"
        if _takes_name(templated):
            rules, title = rules.replace(_NAME, _name(templated)), f"{title}-{_name(templated)}"
        return self._policy(title, f"{description} of Consul", rules)

    def _policy(self, name: str, description: str, rules: str) -> str:
        """Return the ID of a policy that Consul did not have, and create it once."""
        key = str(uuid5(NAMESPACE_URL, f"caserver:{name}"))
        if key not in self.policies:
            title = f"{name[:100].replace('.', '-')}-{key[:8]}"
            self.policies[key] = Policy(key, title, description, rules, parse_rules(rules), (), 1, 1)
        return key


def _name(templated: records.Identity) -> str:
    return templated.template_variables.get("Name", "")


def _takes_name(templated: records.Identity) -> bool:
    return templated.template_name == _SERVICE or _NAME in _TEMPLATES.get(templated.template_name, "")


def _template_faults(templated: records.Identity) -> Iterator[str]:
    template, name = templated.template_name, _name(templated)
    if template != _SERVICE and template not in _TEMPLATES:
        yield f"caserver does not know its templated policy {template}; replace that by a policy in Consul"
        return
    takes_name = _takes_name(templated)
    for variable, value in templated.template_variables.items():
        if value and not (takes_name and variable == "Name"):  # a later Consul may limit the rules by it
            yield f"caserver does not know the variable {variable} of its templated policy {template}"
    if takes_name and not (SERVICE_NAME if template in {_SERVICE, _NODE} else _PLAIN_NAME).fullmatch(name):
        yield f"the name {name!r} of its {template.removeprefix('builtin/')} is invalid"


def _unknown(found: Sequence[records.Role | records.Policy]) -> list[str]:
    return [f"caserver does not know the member {name}" for each in found for name in each.unknown]


def _require_none(*faults: str) -> None:
    if faults:
        raise _LeftOut("; ".join(list(dict.fromkeys(faults))[:FAULTS_MAX]))
