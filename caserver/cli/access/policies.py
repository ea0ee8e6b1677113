"""``caserver policies``: the rules that give permissions to tokens."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from caserver.cli.access.acl import (
    ACL,
    DESCRIPTION,
    FORMAT,
    NAME_MISSING,
    Collection,
    acl_command,
    as_body,
    contents,
    full_id,
)
from caserver.cli.access.texts import PLAIN, AccessPrinter, metadata
from caserver.cli.calls import routes
from caserver.cli.calls.api import CallFailed
from caserver.cli.frame.failures import Action, ActionByID, ActionFailed, Phrase
from caserver.cli.frame.flags import CommandFailed, Flag, Kind, Subject, Takes
from caserver.cli.printers.lists import DETAILED, Listing, by_name, short_ids
from caserver.cli.printers.output import warn

if TYPE_CHECKING:
    from caserver.common.answers.acl import PolicyAnswer, PolicyChange


POLICIES = Collection("policy", "policies", routes.DELETE_ACL_POLICY_BY_ID, ActionByID)


def _policy_text(policy: PolicyAnswer, meta: bool) -> str:  # noqa: FBT001
    rows = [("ID", policy.get("ID", "")), ("Name", policy.get("Name", "")), *_policy_rows(policy, meta=meta)]
    return "".join(f"{name + ':':<14}{value}\n" for name, value in rows) + f"Rules:\n{policy.get('Rules', '')}"


def _policies_text(policies: Iterable[PolicyAnswer], meta: bool) -> str:  # noqa: FBT001
    lines = []
    for each in policies:
        rows = [("ID", each.get("ID", "")), *_policy_rows(each, meta=meta)]
        lines += [f"{each.get('Name', '')}:", *(f"   {name + ':':<14}{value}" for name, value in rows)]
    return "\n".join(lines)


def _policy_rows(policy: PolicyAnswer, *, meta: bool) -> list[tuple[str, str]]:
    datacenters = ", ".join(policy.get("Datacenters") or ())
    return [
        ("Description", policy.get("Description", "")),
        ("Datacenters", datacenters),
        *metadata(policy, meta=meta),
    ]


def _listing(policies: list[PolicyAnswer]) -> Listing:
    ids = short_ids(each["ID"] for each in policies)
    return Listing(
        ("Name", "ID", "Description"),
        by_name((each["Name"], ids[each["ID"]], each.get("Description", "")) for each in policies),
        "There is no policy. See how to create one with: caserver policies create -h",
        prose=("Description",),
    )


def _rules(acl: ACL) -> str:
    """Return the text of -rules, and warn of its names."""
    from caserver.cli.access.rule_names import unfilled_names, wildcard_names  # noqa: PLC0415 - loads the parser

    rules = contents(acl.parsed.text("rules"))
    warn([*unfilled_names(rules), *wildcard_names(rules)])
    return rules


def _warn_of_datacenters(acl: ACL) -> None:
    if valid := acl.parsed.texts("valid-datacenter"):
        with suppress(CallFailed):  # the policy is stored
            if (here := acl.datacenter()) and here not in valid:
                warn([f'the policy has no effect, because -valid-datacenter lacks "{here}"'])


def _create_policy(acl: ACL) -> None:
    name = acl.parsed.text("name")
    if not name:
        raise CommandFailed(NAME_MISSING)
    document: PolicyChange = {
        "Name": name,
        "Description": acl.parsed.text("description"),
        "Rules": _rules(acl),
        "Datacenters": acl.parsed.texts("valid-datacenter") or None,
    }
    created = acl.ask(Action("create new policy"), routes.PUT_ACL_POLICY, body=document)
    _warn_of_datacenters(acl)
    acl.show(created, _policy_text, done=f'Created the policy "{name}".')


def full_policy_id(acl: ACL, action: Phrase, prefix: str) -> str:
    """Return the ID of the only policy whose ID begins with ``prefix``."""
    return full_id(
        action, POLICIES, prefix, lambda: (policy["ID"] for policy in acl.ask(action, routes.GET_ACL_POLICIES))
    )


def _policy_id(acl: ACL) -> str:
    """Return the ID of the policy that -id or -name names."""
    action = Action("find the policy")
    if given := acl.parsed.text("id"):
        return full_policy_id(acl, action, given)
    if not (name := acl.parsed.text("name")):
        raise CommandFailed("Must specify either the -id or -name parameters")
    for policy in acl.ask(action, routes.GET_ACL_POLICIES):
        if policy["Name"] == name:
            return policy["ID"]
    raise ActionFailed(action, f"No such policy with name {name}")


def _policy(acl: ACL, policy_id: str) -> PolicyAnswer:
    return acl.ask(
        ActionByID('read policy "{policy_id}"', policy_id=policy_id), routes.GET_ACL_POLICY_BY_ID.of(policy_id)
    )


def _read_policy(acl: ACL) -> None:
    acl.show(_policy(acl, _policy_id(acl)), _policy_text)


def _update_policy(acl: ACL) -> None:
    parsed = acl.parsed
    policy_id = _policy_id(acl)
    route = routes.PUT_ACL_POLICY_BY_ID.of(policy_id)
    kept: PolicyChange = {}
    if not parsed.switch("no-merge"):
        kept = as_body(route, _policy(acl, policy_id))
    change: PolicyChange = {
        "ID": policy_id,
        "Name": parsed.text("name") if "name" in parsed.given else kept.get("Name"),
        "Description": parsed.text("description") if "description" in parsed.given else kept.get("Description"),
        "Rules": _rules(acl) if "rules" in parsed.given else kept.get("Rules"),
        "Datacenters": parsed.texts("valid-datacenter") or kept.get("Datacenters"),
    }
    changed = acl.ask(ActionByID('update policy "{policy_id}"', policy_id=policy_id), route, body=change)
    _warn_of_datacenters(acl)
    acl.show(changed, _policy_text, done="Policy updated successfully", was_first=True)


def delete_policy(acl: ACL, printer: AccessPrinter) -> None:
    """Delete the policy that the flags name."""
    policy_id = _policy_id(acl)
    acl.delete(POLICIES, policy_id, printer, is_missing=acl.is_missing(routes.GET_ACL_POLICY_BY_ID.of(policy_id)))


def _list_policies(acl: ACL) -> None:
    acl.show_list(acl.ask(Action("read the policy list"), routes.GET_ACL_POLICIES), _policies_text, _listing)


_POLICY_ID = (
    Flag("id", "ID of the policy. A unique prefix is enough.", kind=Kind.WORD),
    Flag("name", "Name of the policy.", kind=Kind.WORD),
)
_POLICY_CONTENT = (
    DESCRIPTION,
    Flag("rules", "The rules; @FILE reads them from a file, - from standard input.", kind=Kind.CONTENT),
    Flag("valid-datacenter", "Datacenter where the policy is valid. The default is all.", Takes.VALUES, kind=Kind.WORD),
)
_POLICY = Subject("NAME", "the name of the policy, as `caserver policies` shows it", ("name", "id"))

COMMANDS = (
    acl_command(
        "policies create",
        "Create a policy.",
        'policies create web -rules=\'service "web" { policy = "write" }\'',
        _create_policy,
        Flag("name", "Name of the policy.", kind=Kind.WORD),
        *_POLICY_CONTENT,
        *FORMAT,
        subject=Subject("NAME", "the name of the new policy", ("name",)),
    ),
    acl_command(
        "policies delete",
        "Delete a policy. Tokens with this policy lose its permissions.",
        "policies delete web",
        partial(delete_policy, printer=PLAIN),
        *_POLICY_ID,
        FORMAT[0],
        subject=_POLICY,
    ),
    acl_command("policies", "List the policies.", "policies", _list_policies, DETAILED, *FORMAT),
    acl_command(
        "policies read",
        "Show a policy with its rules.",
        "policies read global-management",
        _read_policy,
        *_POLICY_ID,
        *FORMAT,
        subject=_POLICY,
    ),
    acl_command(
        "policies update",
        "Change a policy. Fields without a flag stay as they are.",
        "policies update web -rules=@web.hcl",
        _update_policy,
        _POLICY_ID[0],
        Flag("name", "With -id: the new name. Without -id: the name of the policy.", kind=Kind.WORD),
        *_POLICY_CONTENT,
        Flag("no-merge", "Clear all fields without a flag.", takes=Takes.NOTHING),
        *FORMAT,
        subject=_POLICY,
    ),
)
