"""``caserver tokens``. ``access_repair`` has the commands for the time after a theft."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from functools import partial

from caserver.cli.access.acl import ACL, DESCRIPTION, FORMAT, OUT, Document, acl_command, token_text
from caserver.cli.access.management import (
    ANONYMOUS,
    BUILTIN_POLICY,
    HOST_METHOD,
    is_management,
    managing_policies,
    rights_of,
)
from caserver.cli.frame.flags import CommandFailed, Flag, Kind, Subject, Takes
from caserver.cli.printers.colour import Colour, paint
from caserver.cli.printers.lists import DETAILED, SHORT_ID, Listing, by_name, relative, short_ids
from caserver.cli.printers.output import counted


def _tokens_text(tokens: Iterable[Document], meta: bool) -> str:  # noqa: FBT001
    return "\n".join(token_text(each, meta) for each in tokens)


def _listing(acl: ACL, tokens: list[Document]) -> Listing:
    """Put the management tokens first, and only count the tokens of logins: they are many, and renew themselves."""
    now, ids = acl.now, short_ids(each["AccessorID"] for each in tokens)
    linked = {policy["ID"] for each in tokens for policy in each.get("Policies", ())} - {BUILTIN_POLICY}
    managing = managing_policies([acl.call("Error reading a policy", "GET", "policy", each) for each in linked])
    kinds: dict[str, list[Document]] = {"management": [], "other": [], "anonymous": [], "login": [], "host": []}
    for each in tokens:
        kinds["management" if is_management(each, managing) else _kind(each)].append(each)
    hidden = {} if acl.parsed.switch("all") else {kind: len(kinds.pop(kind)) for kind in ("host", "login")}
    rows = [
        (ids[token_id], paint(kind, Colour.STRONG) if kind == "management" else kind, *cells)
        for kind, found in kinds.items()
        for *cells, token_id in by_name(
            (
                each.get("Description", ""),
                rights_of(each),
                relative(each.get("ExpirationTime"), now) or "never",
                each["AccessorID"],
            )
            for each in found
        )
    ]
    counts = " and ".join(f"{counted(count, 'token')} of {kind}s" for kind, count in hidden.items() if count)
    return Listing(
        ("ID", "Kind", "Description", "Permissions", "Expires"),
        rows,
        "There is no token. Create one with: caserver tokens create -policy-name=NAME",
        [f"Not shown: {counts}. `caserver tokens -all` lists them."] if counts else [],
        prose=("Description", "Permissions"),
    )


def _kind(token: Document) -> str:
    if method := token.get("AuthMethod"):
        return "host" if method == HOST_METHOD else "login"
    return "anonymous" if token["AccessorID"] == ANONYMOUS else "other"


def _create_token(acl: ACL) -> None:
    parsed = acl.parsed
    policies, identities = _policy_links(acl, ""), _identities(acl, "")
    if not policies and not identities:
        raise CommandFailed(
            "Cannot create a token without specifying -policy-name, -policy-id, or -service-identity at least once"
        )
    document: Document = {
        "AccessorID": parsed.text("accessor"),
        "SecretID": parsed.text("secret"),
        "Description": parsed.text("description"),
        "Local": parsed.switch("local"),
        "Policies": policies,
        "ServiceIdentities": identities,
    }
    if lifetime := parsed.text("expires-ttl"):
        document["ExpirationTTL"] = lifetime
    acl.create(
        lambda: acl.call("Failed to create new token", "PUT", "token", document=document), token_text, "SecretID"
    )


def _read_token(acl: ACL) -> None:
    if acl.parsed.switch("self"):
        acl.show(acl.call("Error reading token", "GET", "token", "self"), token_text)
        return
    accessor_id = acl.token_id("Must specify the -id parameter")
    acl.show(acl.call(f'Error reading token "{accessor_id}"', "GET", "token", accessor_id), token_text)


def _update_token(acl: ACL) -> None:
    accessor_id = acl.token_id("Cannot update a token without specifying the -id parameter")
    token: Document = acl.call("Error when retrieving current token", "GET", "token", accessor_id)
    token["Description"] = acl.parsed.text("description") or token.get("Description", "")
    given, appended = _policy_links(acl, ""), _policy_links(acl, "append-")
    if given and appended:
        raise CommandFailed("Cannot combine the use of policy-id/policy-name flags with append- variants.")
    keeps = not given or acl.parsed.switch("merge-policies")
    token["Policies"] = [*((token.get("Policies") or []) if keeps else []), *given, *appended]
    given, appended = _identities(acl, ""), _identities(acl, "append-")
    keeps = not given or bool(appended) or acl.parsed.switch("merge-service-identities")
    identities = [*((token.get("ServiceIdentities") or []) if keeps else []), *given, *appended]
    token["ServiceIdentities"] = list({each["ServiceName"]: each for each in identities}.values())
    changed = acl.call(f"Failed to update token {accessor_id}", "PUT", "token", accessor_id, document=token)
    acl.show(changed, token_text, done="Token updated successfully.")


def _clone_token(acl: ACL) -> None:
    accessor_id = acl.token_id("Cannot clone a token without specifying the -id parameter")
    document = {"Description": acl.parsed.text("description")}
    token = acl.call("Failed to clone token", "PUT", "token", accessor_id, "clone", document=document)
    acl.show_secret(token, token_text, done="Token cloned successfully.")


def _delete_token(acl: ACL) -> None:
    acl.delete("token", acl.token_id("Must specify the -id parameter"))


def _list_tokens(acl: ACL) -> None:
    acl.show_list(acl.call("Failed to retrieve the token list", "GET", "tokens"), _tokens_text, partial(_listing, acl))


def _policy_links(acl: ACL, prefix: str) -> list[Document]:
    """Return the policies in the flags ``-policy-name`` and ``-policy-id``, whose names may have a prefix."""
    named: list[Document] = [{"Name": each} for each in acl.parsed.texts(f"{prefix}policy-name")]
    ids = acl.parsed.texts(f"{prefix}policy-id")
    return named + [{"ID": acl.full_id(f"Error resolving policy ID {each}", "policy", each)} for each in ids]


def _identities(acl: ACL, prefix: str) -> list[Document]:
    """Return the service identities, written ``SERVICENAME`` or ``SERVICENAME:DATACENTER1,DATACENTER2``."""
    found: list[Document] = []
    for text in acl.parsed.texts(f"{prefix}service-identity"):
        name, colon, datacenters = text.partition(":")
        if not name or (colon and not datacenters):
            expected = "SERVICENAME or SERVICENAME:DATACENTER1,..."
            raise CommandFailed(f"Malformed -service-identity argument: expected {expected}")
        found.append({"ServiceName": name} | ({"Datacenters": datacenters.split(",")} if colon else {}))
    return found


_TOKEN_ID = (
    Flag("id", "Accessor ID of the token. A unique prefix is enough.", kind=Kind.WORD),
    Flag("accessor-id", "The same as -id.", kind=Kind.WORD),
)
_TOKEN_LINKS = (
    Flag("policy-id", "ID of a policy for the token.", Takes.VALUES, kind=Kind.WORD),
    Flag("policy-name", "Name of a policy for the token.", Takes.VALUES, kind=Kind.WORD),
    Flag(
        "service-identity",
        "Service that may use the token: SERVICENAME or SERVICENAME:DATACENTER1,DATACENTER2.",
        Takes.VALUES,
        kind=Kind.IDENTITY,
    ),
)
_TOKEN = Subject("ID", "the ID of the token, as `caserver tokens` shows it", ("id", "accessor-id"), length_min=SHORT_ID)

COMMANDS = (
    acl_command(
        "tokens clone",
        "Create a token with the same permissions as another one.",
        "tokens clone b6b856da",
        _clone_token,
        *_TOKEN_ID,
        DESCRIPTION,
        *FORMAT,
        subject=_TOKEN,
    ),
    acl_command(
        "tokens create",
        "Create a token. Its secret is shown only once.",
        "tokens create -description=web -policy-name=web",
        _create_token,
        Flag("accessor", "Accessor ID for the token, a UUID. The default is a new one.", kind=Kind.WORD),
        Flag(
            "secret", "Secret ID for the token, a UUID. Other users can see it in the process list.", kind=Kind.SECRET
        ),
        DESCRIPTION,
        *_TOKEN_LINKS,
        Flag("expires-ttl", "Lifetime of the token, 1m to 24h. The default is unlimited.", kind=Kind.DURATION),
        Flag("local", "Mark the token as local to this datacenter.", takes=Takes.NOTHING),
        OUT,
        *FORMAT,
    ),
    acl_command(
        "tokens delete",
        "Delete a token. An unknown ID is only a warning, so you can repeat the command.",
        "tokens delete b6b856da",
        _delete_token,
        *_TOKEN_ID,
        FORMAT[0],
        subject=_TOKEN,
    ),
    acl_command(
        "tokens",
        "List the tokens without their secrets.",
        "tokens",
        _list_tokens,
        Flag("all", "Also list the tokens of hosts and logins.", Takes.NOTHING, is_released=False),
        DETAILED,
        *FORMAT,
    ),
    acl_command(
        "tokens read",
        "Show a token without its secret.",
        "tokens read -self",
        _read_token,
        *_TOKEN_ID,
        Flag("self", "Show the token of this request.", takes=Takes.NOTHING),
        *FORMAT,
        subject=replace(_TOKEN, flags=(*_TOKEN.flags, "self")),
    ),
    acl_command(
        "tokens update",
        "Change a token. Fields without a flag stay as they are.",
        "tokens update b6b856da -append-policy-name=db",
        _update_token,
        *_TOKEN_ID,
        DESCRIPTION,
        *_TOKEN_LINKS,
        Flag("append-policy-id", "ID of a policy to add.", Takes.VALUES, kind=Kind.WORD),
        Flag("append-policy-name", "Name of a policy to add.", Takes.VALUES, kind=Kind.WORD),
        Flag("append-service-identity", "Service to add.", Takes.VALUES, kind=Kind.IDENTITY),
        Flag("merge-policies", "Add the given policies to the present ones.", takes=Takes.NOTHING),
        Flag("merge-service-identities", "Add the given services to the present ones.", takes=Takes.NOTHING),
        *FORMAT,
        subject=_TOKEN,
    ),
)
