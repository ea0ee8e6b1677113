"""``caserver policies``: the rules that give permissions to tokens."""

from __future__ import annotations

from collections.abc import Iterable

from caserver.cli.access.acl import ACL, DESCRIPTION, FORMAT, Document, acl_command, contents, metadata
from caserver.cli.frame.flags import CommandFailed, Flag, Kind, Subject, Takes
from caserver.cli.printers.lists import DETAILED, Listing, by_name, short_ids


def _policy_text(policy: Document, meta: bool) -> str:  # noqa: FBT001
    rows = [("ID", policy.get("ID", "")), ("Name", policy.get("Name", "")), *_policy_rows(policy, meta=meta)]
    return "".join(f"{name + ':':<14}{value}\n" for name, value in rows) + f"Rules:\n{policy.get('Rules', '')}"


def _policies_text(policies: Iterable[Document], meta: bool) -> str:  # noqa: FBT001
    lines = []
    for each in policies:
        rows = [("ID", each.get("ID", "")), *_policy_rows(each, meta=meta)]
        lines += [f"{each.get('Name', '')}:", *(f"   {name + ':':<14}{value}" for name, value in rows)]
    return "\n".join(lines)


def _policy_rows(policy: Document, *, meta: bool) -> list[tuple[str, str]]:
    datacenters = ", ".join(policy.get("Datacenters") or ())
    return [
        ("Description", policy.get("Description", "")),
        ("Datacenters", datacenters),
        *metadata(policy, meta=meta),
    ]


def _listing(policies: list[Document]) -> Listing:
    ids = short_ids(each["ID"] for each in policies)
    return Listing(
        ("Name", "ID", "Description"),
        by_name((each["Name"], ids[each["ID"]], each.get("Description", "")) for each in policies),
        "There is no policy. Create one with: caserver policies create NAME -rules=@FILE",
        prose=("Description",),
    )


def _create_policy(acl: ACL) -> None:
    name = acl.parsed.text("name")
    if not name:
        raise CommandFailed("Missing require '-name' flag")
    document: Document = {
        "Name": name,
        "Description": acl.parsed.text("description"),
        "Rules": contents(acl.parsed.text("rules")),
        "Datacenters": acl.parsed.texts("valid-datacenter") or None,
    }
    acl.show(acl.call("Failed to create new policy", "PUT", "policy", document=document), _policy_text)


def _read_policy(acl: ACL) -> None:
    policy_id = acl.policy_id()
    acl.show(acl.call(f'Error reading policy "{policy_id}"', "GET", "policy", policy_id), _policy_text)


def _update_policy(acl: ACL) -> None:
    policy_id, given = acl.policy_id(), acl.parsed.given
    policy: Document = {}
    if not acl.parsed.switch("no-merge"):
        policy = acl.call(f'Error reading policy "{policy_id}"', "GET", "policy", policy_id)
    document: Document = {
        "ID": policy_id,
        "Name": given.get("name", policy.get("Name")),
        "Description": given.get("description", policy.get("Description")),
        "Rules": contents(acl.parsed.text("rules")) if "rules" in given else policy.get("Rules"),
        "Datacenters": given.get("valid-datacenter", policy.get("Datacenters")),
    }
    changed = acl.call(f'Error updating policy "{policy_id}"', "PUT", "policy", policy_id, document=document)
    acl.show(changed, _policy_text, done="Policy updated successfully")


def _delete_policy(acl: ACL) -> None:
    acl.delete("policy", acl.policy_id())


def _list_policies(acl: ACL) -> None:
    acl.show_list(acl.call("Failed to retrieve the policy list", "GET", "policies"), _policies_text, _listing)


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
        _delete_policy,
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
