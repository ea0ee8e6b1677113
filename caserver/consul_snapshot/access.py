"""Converts Consul's tokens and policies.

A token comes with all its rules, or not at all. Any missing rule could give it more permissions: even ``read`` limits a
``write`` on a shorter prefix, and the default policy ``allow``.
"""

from __future__ import annotations

import json
from uuid import NAMESPACE_URL, uuid5

from caserver.acl.binding_rules import SERVICE_NAME
from caserver.acl.permissions import MANAGEMENT_RULES, parse_rules
from caserver.consul_snapshot import records
from caserver.errors import InvalidArchive, InvalidRequest
from caserver.state.acl import ANONYMOUS_ID, MANAGEMENT_ID, READ, Policy, ServiceIdentity, Token
from caserver.text.fields import Secret

LINKS_MAX = 500_000  # each token gets a copy of the links of its roles
_NO_OPERATOR = 'operator = "deny"\n'
_READS_MORE = "operator:read also shows the CA configuration and all services here"
_NOTHING = _NO_OPERATOR + "".join(f'{each}_prefix "" {{ policy = "deny" }}\n' for each in ("agent", "node", "service"))


class _LeftOut(Exception):
    """The reason why a token or a policy does not come along."""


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
        for policy in found.of(records.Policy):
            self._add_policy(policy)
        links = 0
        for token in found.of(records.Token):
            holders = (token, *(self._roles[link.id] for link in token.roles if link.id in self._roles))
            links += sum(
                len(each.policies) + len(each.service_identities + each.node_identities + each.templated_policies)
                for each in holders
            )
            if links > LINKS_MAX:
                problem = f"with their roles, the tokens have more than {LINKS_MAX} policies and identities"
                raise InvalidArchive(f"{problem}; delete some, and save again")
            self._add_token(token)

    def _add_policy(self, given: records.Policy) -> None:
        applies = not given.datacenters or self._datacenter in given.datacenters
        rules = MANAGEMENT_RULES if given.id == MANAGEMENT_ID else given.rules
        try:
            _require_known(given.unknown)
            grants = parse_rules(rules)
        except (_LeftOut, InvalidRequest) as exc:
            self.left_out.append((f"policy {given.name}", str(exc).partition("\n")[0]))
            if applies:
                self._refused[given.id] = given.name
        else:
            self._operator[given.id] = {each.access for each in grants if applies and each.resource == "operator"}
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
        """Return the policies and service identities of a token and its roles. Links to deleted ones have no effect."""
        self._require_usable(token)
        holders = [token, *(self._roles[link.id] for link in token.roles if link.id in self._roles)]
        _require_known([name for each in holders for name in each.unknown])
        linked = [link.id for each in holders for link in each.policies]
        if refused := [self._refused[each] for each in linked if each in self._refused]:
            raise _LeftOut(f"its policy {refused[0]} is left out")
        given = [each for holder in holders for each in (*holder.service_identities, *holder.node_identities)]
        given += [self._untemplated(each) for holder in holders for each in holder.templated_policies]
        services = [ServiceIdentity(each.service_name, each.datacenters) for each in given if not each.node_name]
        elsewhere = {each.service for each in services if each.datacenters and self._datacenter not in each.datacenters}
        for each in services:
            # Versions of Consul differ in how they merge an identity for all datacenters with one for some.
            if not SERVICE_NAME.fullmatch(each.service) or (each.service in elsewhere and not each.datacenters):
                raise _LeftOut(f"its service identity {each.service} is invalid or ambiguous")
        nodes = [self._node(each.node_name) for each in given if each.node_name and each.datacenter == self._datacenter]
        return [*(each for each in linked if each in self.policies), *nodes], services

    def _require_usable(self, token: records.Token) -> None:
        if token.rules or not token.accessor_id or not token.secret_id:
            raise _LeftOut("it is a legacy token; give it policies in Consul first")
        if token.expiration_time is not None and token.expiration_time <= self._saved_at:
            raise _LeftOut("it has expired")
        if token.auth_method and token.expiration_time is None:
            raise _LeftOut(f"it came from the auth method {token.auth_method}, and only a logout there would end it")

    def _untemplated(self, policy: records.Identity) -> records.Identity:
        name = policy.template_variables.get("Name", "")
        if policy.datacenters or policy.template_name not in {"builtin/service", "builtin/node"}:
            raise _LeftOut(f"its templated policy {policy.template_name} has no equivalent")
        if policy.template_name == "builtin/node":
            return records.Identity(node_name=name, datacenter=self._datacenter)
        return records.Identity(service_name=name)

    def _node(self, name: str) -> str:
        if not SERVICE_NAME.fullmatch(name):  # Consul has the same rule for both names
            raise _LeftOut(f"its node identity {name} is invalid")
        rules = f'node {json.dumps(name)} {{ policy = "write" }}\nservice_prefix "" {{ policy = "read" }}\n'
        return self._policy(f"node-{name}", "Node identity of Consul", rules)

    def _policy(self, name: str, description: str, rules: str) -> str:
        """Return the ID of a policy that Consul did not have, and create it once."""
        key = str(uuid5(NAMESPACE_URL, f"caserver:{name}"))
        if key not in self.policies:
            self.policies[key] = Policy(
                key, f"{name[:100]}-{key[:8]}", description, rules, parse_rules(rules), (), 1, 1
            )
        return key


def _require_known(unknown: list[str] | tuple[str, ...]) -> None:
    if unknown:
        raise _LeftOut(f"caserver does not know the member {unknown[0]}")
