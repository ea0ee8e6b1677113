"""Finds the management tokens: those that can make other tokens, or change the CA, its partners or its servers."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from caserver.cli.access.acl import ACL
from caserver.cli.frame.flags import CommandFailed
from caserver.errors import InvalidRequest

BUILTIN_POLICY = "00000000-0000-0000-0000-000000000001"  # global-management
ANONYMOUS = "00000000-0000-0000-0000-000000000002"
HOST_METHOD = "(host)"  # the auth method in the tokens of hosts
_POLICIES = "Failed to retrieve the policy list"
_ATTEMPTS = 5


def read_access(acl: ACL) -> tuple[list[Any], list[Any]]:
    """Return the tokens, and the policies with the rules of that moment.

    If policies could change between the reads, a thief could move from one to the next and never look like a manager.
    """
    for _ in range(_ATTEMPTS):
        listed = acl.call(_POLICIES, "GET", "policies")
        policies = [acl.call("Error reading a policy", "GET", "policy", each["ID"]) for each in listed]
        tokens = acl.call("Failed to retrieve the token list", "GET", "tokens")
        if acl.call(_POLICIES, "GET", "policies") == listed:
            return tokens, policies
    raise CommandFailed("Somebody keeps changing the policies; block that caller in your firewall, and try again")


def permissions(policy: Any) -> list[str] | None:
    """Return each rule of a policy in a few words, without comments; None if this release cannot read the rules."""
    from caserver.server.acl.policy_text import parse_rules  # noqa: PLC0415 - loads slowly

    try:
        grants = parse_rules(policy.get("Rules", ""))
    except InvalidRequest:
        return None
    names = (f"({each.name}{'*' if each.prefix else ''})" if each.name or each.prefix else "" for each in grants)
    return [f"{each.resource}{name}:{each.access}" for each, name in zip(grants, names, strict=True)]


def managing_policies(policies: list[Any]) -> set[str]:
    """Return the IDs of the policies that make a management token. Their names and descriptions prove nothing."""
    rules = {each["ID"]: permissions(each) for each in policies}
    found = {name for name, each in rules.items() if each is None or {"acl:write", "operator:write"}.intersection(each)}
    return {BUILTIN_POLICY, *found}


def is_management(token: Any, managing: Collection[str]) -> bool:
    """Return whether a token has one of these policies. It may also be the anonymous token, or that of a host."""
    return any(each["ID"] in managing for each in token.get("Policies", ()))


def rights_of(token: Any) -> str:
    """Return the policies and services of a token in a few words."""
    policies = (
        "global-management" if each["ID"] == BUILTIN_POLICY else f"policy {each['Name']}"
        for each in token.get("Policies", ())
    )
    return ", ".join((*policies, *(f"service {each['ServiceName']}" for each in token.get("ServiceIdentities", ()))))
