"""Finds the management tokens: those that can make other tokens, or change the CA, its partners or its servers."""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING

from caserver.cli.access.acl import ACL
from caserver.cli.calls import routes
from caserver.cli.frame.failures import Action
from caserver.cli.frame.flags import CommandFailed
from caserver.errors import InvalidRequest
from caserver.server.acl.policy_text import parse_rules
from caserver.server.state.stored.acl import MANAGEMENT_ID

if TYPE_CHECKING:
    from caserver.common.answers.acl import PolicyAnswer, TokenAnswer

_POLICIES = Action("read the policy list")
_ATTEMPTS = 5


def read_access(acl: ACL) -> tuple[list[TokenAnswer], list[PolicyAnswer]]:
    """Return the tokens, and the policies with the rules of that moment.

    If policies could change between the reads, a thief could move from one to the next and never look like a manager.
    """
    for _ in range(_ATTEMPTS):
        listed = acl.ask(_POLICIES, routes.GET_ACL_POLICIES)
        policies = [acl.ask(Action("read a policy"), routes.GET_ACL_POLICY_BY_ID.of(each["ID"])) for each in listed]
        tokens = acl.ask(Action("read the token list"), routes.GET_ACL_TOKENS)
        if acl.ask(_POLICIES, routes.GET_ACL_POLICIES) == listed:
            return tokens, policies
    raise CommandFailed("Somebody keeps changing the policies; block that caller in your firewall, and try again")


def permissions(policy: PolicyAnswer) -> list[str] | None:
    """Return each rule of a policy in a few words, without comments; None if this release cannot read the rules."""
    try:
        grants = parse_rules(policy.get("Rules", ""))
    except InvalidRequest:
        return None
    names = (f"({each.name}{'*' if each.prefix else ''})" if each.name or each.prefix else "" for each in grants)
    return [f"{each.resource}{name}:{each.access}" for each, name in zip(grants, names, strict=True)]


def managing_policies(policies: list[PolicyAnswer]) -> set[str]:
    """Return the IDs of the policies that make a management token. Their names and descriptions prove nothing."""
    rules = {each["ID"]: permissions(each) for each in policies}
    found = {name for name, each in rules.items() if each is None or {"acl:write", "operator:write"}.intersection(each)}
    return {MANAGEMENT_ID, *found}


def is_management(token: TokenAnswer, managing: Collection[str]) -> bool:
    """Return whether a token has one of these policies. It may also be the anonymous token, or that of a host."""
    return any(each["ID"] in managing for each in token.get("Policies", ()))


def rights_of(token: TokenAnswer) -> str:
    """Return the policies and services of a token in a few words."""
    policies = (
        "global-management" if each["ID"] == MANAGEMENT_ID else f"policy {each['Name']}"
        for each in token.get("Policies", ())
    )
    return ", ".join((*policies, *(f"service {each['ServiceName']}" for each in token.get("ServiceIdentities", ()))))
