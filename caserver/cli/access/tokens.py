"""``caserver tokens``. ``access_repair`` has the commands for the time after a theft."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from caserver.cli.access.acl import ACL, DESCRIPTION, FORMAT, ID_MISSING, Collection, acl_command, as_body, full_id
from caserver.cli.access.management import is_management, managing_policies, rights_of
from caserver.cli.access.new_secrets import OUT, show_secret
from caserver.cli.access.policies import full_policy_id
from caserver.cli.access.texts import PLAIN, AccessPrinter
from caserver.cli.access.token_files import deliver_token, new_token, token_with_secret
from caserver.cli.calls import routes
from caserver.cli.frame.failures import Action, ActionByID, Phrase
from caserver.cli.frame.flags import CommandFailed, Flag, Kind, Subject, Takes
from caserver.cli.frame.own_flags import with_own_flags
from caserver.cli.printers.colour import Colour, paint
from caserver.cli.printers.lists import DETAILED, SHORT_ID, Listing, by_name, relative, short_ids
from caserver.cli.printers.output import counted
from caserver.server.state.stored.acl import ANONYMOUS_ID, MANAGEMENT_ID
from caserver.server.state.stored.login import HOST_METHOD

if TYPE_CHECKING:
    from caserver.common.answers.acl import PolicyLink, TokenAnswer, TokenChange, TokenService


TOKENS = Collection("token", "tokens", routes.DELETE_ACL_TOKEN_BY_ACCESSOR_ID, ActionByID)


def _listing(acl: ACL, tokens: list[TokenAnswer]) -> Listing:
    """Put the management tokens first, and only count the tokens of logins: they are many, and renew themselves."""
    now, ids = acl.now, short_ids(each["AccessorID"] for each in tokens)
    linked = {policy["ID"] for each in tokens for policy in each.get("Policies", ())} - {MANAGEMENT_ID}
    managing = managing_policies(
        [acl.ask(Action("read a policy"), routes.GET_ACL_POLICY_BY_ID.of(each)) for each in linked]
    )
    kinds: dict[str, list[TokenAnswer]] = {"management": [], "other": [], "anonymous": [], "login": [], "host": []}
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
        "There is no token. See how to create one with: caserver tokens create -h",
        [f"Not shown: {counts}. `caserver tokens -all` lists them."] if counts else [],
        prose=("Description", "Permissions"),
    )


def _kind(token: TokenAnswer) -> str:
    if method := token.get("AuthMethod"):
        return "host" if method == HOST_METHOD else "login"
    return "anonymous" if token["AccessorID"] == ANONYMOUS_ID else "other"


def create_token(acl: ACL, printer: AccessPrinter) -> None:
    """Create a token with the permissions in the flags."""
    parsed = acl.parsed
    policies, identities = _policy_links(acl, ""), _identities(acl, "")
    if not policies and not identities:
        raise CommandFailed(Phrase("A token needs permissions: give -policy-name, -policy-id or -service-identity"))
    document: TokenChange = {
        "AccessorID": parsed.text("accessor"),
        "SecretID": parsed.text("secret"),
        "Description": parsed.text("description"),
        "Local": parsed.switch("local"),
        "Policies": policies,
        "ServiceIdentities": identities,
    }
    if lifetime := parsed.text("expires-ttl"):
        document["ExpirationTTL"] = lifetime
    deliver_token(acl, lambda: acl.ask(Action("create new token"), routes.PUT_ACL_TOKEN, body=document), printer)


def _token_id(acl: ACL, missing: Phrase | str = ID_MISSING) -> str:
    """Return the accessor ID that the flags name; CommandFailed with ``missing`` if they name none."""
    given = acl.parsed.text("id") or acl.parsed.text("accessor-id")
    if not given:
        raise CommandFailed(missing)
    action = Action("find the token")
    return full_id(
        action, TOKENS, given, lambda: (token["AccessorID"] for token in acl.ask(action, routes.GET_ACL_TOKENS))
    )


def read_token(acl: ACL, printer: AccessPrinter) -> None:
    """Show one token."""
    if acl.parsed.switch("self"):
        acl.show(acl.ask(Action("read token"), routes.GET_ACL_TOKEN_SELF), printer.token)
        return
    accessor_id = _token_id(acl)
    acl.show(
        acl.ask(
            ActionByID('read token "{accessor_id}"', accessor_id=accessor_id),
            routes.GET_ACL_TOKEN_BY_ACCESSOR_ID.of(accessor_id),
        ),
        printer.token,
    )


def update_token(acl: ACL, printer: AccessPrinter) -> None:
    """Change the members that the flags give."""
    accessor_id = _token_id(acl, "Cannot update a token without specifying the -id parameter")
    route = routes.PUT_ACL_TOKEN_BY_ACCESSOR_ID.of(accessor_id)
    known = acl.ask(ActionByID("read current token"), routes.GET_ACL_TOKEN_BY_ACCESSOR_ID.of(accessor_id))
    change = as_body(route, known)
    change["Description"] = acl.parsed.text("description") or known.get("Description", "")
    change["Policies"] = _updated_policies(acl, known.get("Policies") or [])
    change["ServiceIdentities"] = _updated_identities(acl, known.get("ServiceIdentities") or [])
    changed = acl.ask(Action("update token {accessor_id}", accessor_id=accessor_id), route, body=change)
    acl.show(changed, printer.token, done="Token updated successfully.", was_first=True)


def _updated_policies(acl: ACL, present: list[PolicyLink]) -> list[PolicyLink]:
    given = _policy_links(acl, "")
    appended = _policy_links(acl, "append-")
    if given and appended:
        raise CommandFailed("Cannot combine the use of policy-id/policy-name flags with append- variants.")
    if given and not acl.parsed.switch("merge-policies"):
        return given
    return [*present, *given, *appended]


def _updated_identities(acl: ACL, present: list[TokenService]) -> list[TokenService]:
    given = _identities(acl, "")
    appended = _identities(acl, "append-")
    if given and not appended and not acl.parsed.switch("merge-service-identities"):
        present = []
    return list({service["ServiceName"]: service for service in (*present, *given, *appended)}.values())


def request_clone(acl: ACL, action: Action, accessor_id: str, change: TokenChange) -> TokenAnswer:
    """Create a token with the permissions of another one."""
    route = routes.PUT_ACL_TOKEN_BY_ACCESSOR_ID.of(accessor_id)
    return acl.ask(action, replace(route, path=f"{route.path}/clone"), body=change)


def clone_token(acl: ACL, printer: AccessPrinter) -> None:
    """Copy a token, and print the new secret."""
    accessor_id = _token_id(acl, "Cannot clone a token without specifying the -id parameter")
    token = request_clone(acl, ActionByID("clone token"), accessor_id, {"Description": acl.parsed.text("description")})
    show_secret(
        acl, new_token(acl.parsed, acl.environ, token), printer.token, done="Token cloned successfully.", was_first=True
    )


def delete_token(acl: ACL, printer: AccessPrinter) -> None:
    """Delete the token that the flags name."""
    accessor_id = _token_id(acl)
    is_missing = acl.is_missing(routes.GET_ACL_TOKEN_BY_ACCESSOR_ID.of(accessor_id))
    if is_missing:
        _refuse_secret(acl, accessor_id)
    acl.delete(TOKENS, accessor_id, printer, is_missing=is_missing)


def _refuse_secret(acl: ACL, given: str) -> None:
    """CommandFailed if ``given`` is the secret of a token, which the deletion would not touch."""
    try:
        token = token_with_secret(acl.parsed, acl.environ, given)
    except CommandFailed:
        return
    if token is not None:
        command = with_own_flags(f"caserver tokens delete -id={token.get('AccessorID')}")
        raise CommandFailed(f"Nothing was deleted: this is the secret of a token, not its accessor ID. Run: {command}")


def list_tokens(acl: ACL, printer: AccessPrinter) -> None:
    """Show all tokens."""
    acl.show_list(
        acl.ask(Action("read the token list"), routes.GET_ACL_TOKENS),
        lambda tokens, meta: "\n".join(printer.token(token, meta) for token in tokens),
        partial(_listing, acl),
    )


def _policy_links(acl: ACL, prefix: str) -> list[PolicyLink]:
    """Return the policies in the flags ``-policy-name`` and ``-policy-id``, whose names may have a prefix."""
    links: list[PolicyLink] = [{"Name": name} for name in acl.parsed.texts(f"{prefix}policy-name")]
    for given in acl.parsed.texts(f"{prefix}policy-id"):
        action = Action("resolve policy ID {prefix}", prefix=given)
        links.append({"ID": full_policy_id(acl, action, given)})
    return links


def _identities(acl: ACL, prefix: str) -> list[TokenService]:
    """Return the service identities, written ``SERVICENAME`` or ``SERVICENAME:DATACENTER1,DATACENTER2``."""
    found: list[TokenService] = []
    for text in acl.parsed.texts(f"{prefix}service-identity"):
        name, colon, datacenters = text.partition(":")
        if not name or (colon and not datacenters):
            expected = "SERVICENAME or SERVICENAME:DATACENTER1,..."
            raise CommandFailed(f"Malformed -service-identity argument: expected {expected}")
        service: TokenService = {"ServiceName": name}
        if colon:
            service["Datacenters"] = datacenters.split(",")
        found.append(service)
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
        partial(clone_token, printer=PLAIN),
        *_TOKEN_ID,
        DESCRIPTION,
        *FORMAT,
        subject=_TOKEN,
    ),
    acl_command(
        "tokens create",
        "Create a token. Its secret is shown only once.",
        "tokens create -description=web -policy-name=web",
        partial(create_token, printer=PLAIN),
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
        partial(delete_token, printer=PLAIN),
        *_TOKEN_ID,
        FORMAT[0],
        subject=_TOKEN,
    ),
    acl_command(
        "tokens",
        "List the tokens without their secrets.",
        "tokens",
        partial(list_tokens, printer=PLAIN),
        Flag("all", "Also list the tokens of hosts and logins.", Takes.NOTHING, needs_short_name=True),
        DETAILED,
        *FORMAT,
    ),
    acl_command(
        "tokens read",
        "Show a token without its secret.",
        "tokens read -self",
        partial(read_token, printer=PLAIN),
        *_TOKEN_ID,
        Flag("self", "Show the token of this request.", takes=Takes.NOTHING),
        *FORMAT,
        subject=replace(_TOKEN, flags=(*_TOKEN.flags, "self")),
    ),
    acl_command(
        "tokens update",
        "Change a token. Fields without a flag stay as they are.",
        "tokens update b6b856da -append-policy-name=db",
        partial(update_token, printer=PLAIN),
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
