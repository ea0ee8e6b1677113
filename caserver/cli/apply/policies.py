"""The block ``policy``: the rules that give permissions to tokens."""

from __future__ import annotations

import textwrap
from collections.abc import Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING

from caserver.cli.access.rule_names import wildcard_names
from caserver.cli.apply.blocks import Block
from caserver.cli.apply.cluster import Cluster, Guard, Stored
from caserver.cli.apply.hcl import Table
from caserver.cli.apply.plan import Declared, Difference, Kind, Plan, Write, without_defaults
from caserver.cli.apply.token_access import Policy, TokenAccess
from caserver.cli.calls import routes
from caserver.common.text.quoting import first_few
from caserver.server.acl.policy_text import parse_rules
from caserver.server.api.route import LARGE_BODY_MAX
from caserver.server.authority.access.tokens import check_description, check_policy_name
from caserver.server.state.stored.acl import MANAGEMENT_ID, MANAGEMENT_NAME

if TYPE_CHECKING:
    from caserver.common.answers.acl import PolicyChange

_Difference = Difference[Policy, Policy]
_BUILT_IN = "is the name of the built-in policy, which no file declares"


class Policies(Kind[Policy, Policy]):
    """A policy is known by its name. An update keeps its ID, so its tokens keep the policy."""

    key = "policy"

    def read(self, name: str, block: Block) -> Policy:
        """Read the rules without their indentation, and without spaces at the ends of lines."""
        with block.checking():
            check_policy_name(name)
        description = block.text("description", check_description)
        rules = _plain(block.fields.text("rules") or "")
        with block.checking("rules"):
            parse_rules(rules)
        if block.fields.spelling("rules") is None:
            block.fault("rules", "is missing", 'for a policy without permissions, write rules = ""')
        datacenters = block.fields.texts("datacenters")
        block.finish()
        policy = Policy(description, rules, tuple(sorted(set(datacenters))))
        block.require_size(_body(name, policy), LARGE_BODY_MAX)
        return policy

    def warnings_alone(self, declarations: Mapping[str, Mapping[str, Declared[Policy]]]) -> list[str]:
        """Warn of wildcards, and of the name of the built-in policy: a cluster may have renamed that policy."""
        declared = declarations[self.key].get(MANAGEMENT_NAME)
        wildcards = [text for each in declarations[self.key].values() for text in _wildcards(each)]
        return [f"{declared.block.origin}: {MANAGEMENT_NAME} {_BUILT_IN}", *wildcards] if declared else wildcards

    def stored(self, cluster: Cluster) -> dict[str, Stored[Policy]]:
        """Read each policy by itself, because the list has no rules."""
        listed = cluster.read(routes.GET_ACL_POLICIES)
        return {policy["Name"]: _read(cluster, policy["ID"]) for policy in listed if policy["ID"] != MANAGEMENT_ID}

    def wanted(self, declared: Declared[Policy], _present: Policy | None) -> Policy:
        """Return the declared policy: the block is all of it."""
        return declared.value

    def shown(self, value: Policy) -> Table:
        """Show the rules even if they are empty."""
        others = without_defaults({"description": value.description, "datacenters": value.datacenters})
        return {**others, "rules": value.rules}

    def plan(self, plan: Plan, differences: Sequence[_Difference], stored: Mapping[str, Stored[Policy]]) -> None:
        """Refuse a change that locks the caller out, also halfway: no second run could complete or undo it."""
        built_in = plan.cluster.read(routes.GET_ACL_POLICY_BY_ID.of(MANAGEMENT_ID))["Name"]
        tokens = TokenAccess(plan.cluster, {policy.id: policy.value for policy in stored.values()})
        done: dict[str, Policy | None] = {}
        for difference in sorted(differences, key=lambda found: bool(tokens.lost_by_caller(_edit(found)))):
            change = self.change(difference)
            block = difference.block
            if block and difference.name == built_in:
                block.fault("", _BUILT_IN, "leave it out")
            elif not (lost := tokens.lost_by_caller(done | _edit(difference))):
                done |= _edit(difference)
            elif block:
                block.fault("", f"takes {lost} away from your own token", "keep that rule, or use another token")
            else:
                reason = f"-prune would take {lost} away from your own token; declare the policy, or use another token"
                plan.refusals.append((change.title, reason))
            plan.warnings += _ineffective(difference.declared, plan.cluster) if difference.declared else ()
            plan.writes.append(Write(change, partial(_write, plan.cluster, difference)))
        plan.access += tokens.changes(done)
        deleted = (found for found in differences if found.wanted is None)
        if used := [found.name for found in deleted if tokens.tokens_with(found.stored.id)]:
            plan.warnings.append(
                f"tokens lose these policies for good, even if a later run creates them again: {first_few(used)}"
            )


def _wildcards(declared: Declared[Policy]) -> list[str]:
    return [f"{declared.block.origin}: {text}" for text in wildcard_names(declared.value.rules)]


def _ineffective(declared: Declared[Policy], cluster: Cluster) -> list[str]:
    """Warn of rules that would neither permit nor protect anything in this cluster."""
    datacenters = declared.value.datacenters
    if not datacenters or cluster.datacenter in datacenters:
        return _wildcards(declared)
    return [f'{declared.block.origin}: the policy has no effect, because its datacenters lack "{cluster.datacenter}"']


def _edit(difference: _Difference) -> dict[str, Policy | None]:
    """Return the new content of a policy by its ID. A new policy has no token yet."""
    return {difference.stored.id: difference.wanted} if difference.stored.id else {}


def _plain(rules: str) -> str:
    text = textwrap.dedent("\n".join(line.rstrip(" \t\r") for line in rules.split("\n"))).strip()
    return text and f"{text}\n"


def _read(cluster: Cluster, policy_id: str) -> Stored[Policy]:
    answer = cluster.read(routes.GET_ACL_POLICY_BY_ID.of(policy_id))
    datacenters = tuple(sorted(set(answer.get("Datacenters") or ())))
    policy = Policy(answer["Description"], _plain(answer.get("Rules", "")), datacenters)
    return Stored(policy, answer["ModifyIndex"], policy_id)


def _body(name: str, policy: Policy) -> PolicyChange:
    return {
        "Name": name,
        "Description": policy.description,
        "Rules": policy.rules,
        "Datacenters": list(policy.datacenters),
    }


def _write(cluster: Cluster, difference: _Difference) -> None:
    """A new policy needs no condition, because the leader refuses a second one with its name."""
    policy_id = difference.stored.id
    guard = Guard(cluster, difference.stored, partial(_read, cluster, policy_id))
    if (policy := difference.wanted) is None:
        cluster.send(routes.DELETE_ACL_POLICY_BY_ID.of(policy_id), query=guard.condition())
        return
    body = _body(difference.name, policy)
    if policy_id:
        cluster.send(routes.PUT_ACL_POLICY_BY_ID.of(policy_id), body, guard.condition())
    else:
        cluster.send(routes.PUT_ACL_POLICY, body)
