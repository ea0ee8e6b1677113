"""``caserver acl``: tokens and policies, with Consul's flags, texts and layout."""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from http import HTTPStatus
from pathlib import Path
from typing import Any
from urllib.parse import quote

from caserver.cli.api import API, api_flags
from caserver.cli.flags import Command, CommandFailed, Flag, Kind, Parsed, Takes
from caserver.cli.out_files import output_file
from caserver.cli.output import complain, format_flag, say, show
from caserver.cli.token_files import is_superseded, mark_token, token_with_secret
from caserver.client import UnexpectedResponse
from caserver.common.text.text_files import Unreadable, read_text

_UUID_LENGTH = 36
# Kind of object -> member with its ID, and path of the list.
_LISTS = {
    "token": ("AccessorID", "tokens"),
    "policy": ("ID", "policies"),
    "binding rule": ("ID", "binding-rules"),
    "host": ("ID", "hosts"),
}
Document = dict[str, Any]


class ACL:
    """Calls to ``/v1/acl``, and the output of one command."""

    def __init__(self, parsed: Parsed, environ: Mapping[str, str]) -> None:
        self.parsed, self._environ = parsed, environ
        self._api = API(parsed, environ)

    def call(self, failure: str, method: str, *path: str, document: Document | None = None) -> Any:
        """Send one request and return the JSON answer; CommandFailed with ``failure`` in front."""
        target = "/".join(("/v1/acl", *(quote(each, safe="") for each in path)))
        body = None if method == "GET" else b"" if document is None else json.dumps(document).encode()
        return self._api.call(failure, method, target, body=body).json()

    def leader(self) -> str:
        """Return the address of the leader in parentheses; empty if it is unknown."""
        with suppress(CommandFailed):
            if address := self._api.get("", "/v1/status/leader"):
                return f" ({address})"
        return ""

    def read(self, kind: str, name: str, *, by: str) -> Document:
        """Return the object of a kind, such as ``auth method``; ``by`` says whether ``name`` is its ID or name."""
        try:
            found: Document = self.call(f'Error reading {kind} "{name}"', "GET", kind.replace(" ", "-"), name)
        except CommandFailed as exc:
            if isinstance(exc.__cause__, UnexpectedResponse) and exc.__cause__.status == HTTPStatus.NOT_FOUND:
                raise CommandFailed(f'{kind.capitalize()} not found with {by} "{name}"') from exc
            raise
        return found

    def full_id(self, failure: str, kind: str, given: str) -> str:
        """Return the ID that begins with ``given``; CommandFailed unless there is exactly one."""
        if not given:  # perhaps an empty variable of a script; every ID begins with it
            raise CommandFailed(f"{failure}: the {kind} ID is empty; give the ID, or a unique prefix")
        if len(given) == _UUID_LENGTH:
            return given
        name, path = _LISTS[kind]
        known = [str(each.get(name, "")) for each in self.call(failure, "GET", path)]
        found = [each for each in known if each.startswith(given)]
        if not found:
            raise CommandFailed(f"{failure}: No such {kind} ID with prefix: {given}")
        if len(found) > 1:
            raise CommandFailed(f"{failure}: Partial {kind} ID is not unique")
        return found[0]

    def token_id(self, missing: str) -> str:
        """Return the accessor ID that the flags name; CommandFailed with ``missing`` if they name none."""
        given = self.parsed.text("id") or self.parsed.text("accessor-id")
        if not given:
            raise CommandFailed(missing)
        return self.full_id("Error determining token ID", "token", given)

    def policy_id(self) -> str:
        """Return the ID of the policy that -id or -name names."""
        failure = "Error determining policy ID"
        if given := self.parsed.text("id"):
            return self.full_id(failure, "policy", given)
        name = self.parsed.text("name")
        if not name:
            raise CommandFailed("Must specify either the -id or -name parameters")
        for each in self.call(failure, "GET", "policies"):
            if each.get("Name") == name:
                return str(each.get("ID", ""))
        raise CommandFailed(f"{failure}: No such policy with name {name}")

    def delete(self, kind: str, name: str) -> None:
        """Delete the object of a kind, such as ``auth method``, by its ID or name.

        A missing object is only a warning, because scripts repeat a deletion.
        """
        is_missing = self._is_missing(kind, name)
        if is_missing and kind == "token":
            self._refuse_secret(name)
        self.call(f'Error deleting {kind} "{name}"', "DELETE", kind.replace(" ", "-"), name)
        if is_missing:
            listing = f"caserver acl {kind.replace(' ', '-')} list"
            complain(f'Warning: there is no {kind} "{name}", so nothing was deleted; check it with `{listing}`')
        else:
            say(f'{kind.capitalize()} "{name}" deleted successfully')

    def _is_missing(self, kind: str, name: str) -> bool:
        """Whether the servers lack an object. After any other failure, the deletion reports the reason."""
        try:
            if kind == "host":  # no route reads one host
                return all(each.get("ID") != name.lower() for each in self.call("", "GET", "hosts"))
            self.call("", "GET", kind.replace(" ", "-"), name)
        except CommandFailed as exc:
            cause = exc.__cause__
            return isinstance(cause, UnexpectedResponse) and (
                cause.status == HTTPStatus.NOT_FOUND or "ACL not found" in cause.text
            )
        return False

    def _refuse_secret(self, given: str) -> None:
        """CommandFailed if ``given`` is the secret of a token, which the deletion would not touch."""
        try:
            token = token_with_secret(self.parsed, self._environ, given)
        except CommandFailed:
            return
        if token is not None:
            command = f"caserver acl token delete -id={token.get('AccessorID')}"
            raise CommandFailed(
                f"Nothing was deleted: this is the secret of a token, not its accessor ID. Run: {command}"
            )

    def show(self, document: Any, as_text: Callable[[Any, bool], str], *, done: str = "") -> None:
        """Print a document; text output begins with the line ``done``."""
        if done and self.parsed.text("format") != "json":
            say(done)
        show(self.parsed, document, lambda found: as_text(found, self.parsed.switch("meta")) + "\n")

    def create(self, request: Callable[[], Document], as_text: Callable[[Any, bool], str], *secrets: str) -> None:
        """Print the answer of ``request`` without its ``secrets`` if -out names a file, which gets the first of them.

        The file is opened before the request, because the server shows a secret only once.
        """
        if "out" not in self.parsed.given:
            return self.show(request(), as_text)
        path, created = Path(self.parsed.text("out")), None
        failure = f'Cannot write -out="{self.parsed.text("out")}"'
        try:
            if path.is_symlink() or (path.exists() and not path.is_file()):
                raise CommandFailed(f"{failure}: not a regular file. Nothing was created")
            with output_file(path, lambda data: self._may_replace(path, created or {}, data)) as file:
                created = request()
                file.write(secret := f"{created[secrets[0]]}\n".encode())
            mark_token(self.parsed, self._environ, path, secret)
        except OSError as exc:
            if created is None:
                raise CommandFailed(f"{failure}: {exc.strerror}. Nothing was created") from exc
            self.show(created, as_text)
            raise CommandFailed(f"{failure}: {exc.strerror}. Copy the secret from the output") from exc
        return self.show({name: value for name, value in created.items() if name not in secrets}, as_text)

    def _may_replace(self, path: Path, created: Document, data: bytes) -> bool:
        """Whether a new token or join string may replace the content of a file."""
        from caserver.common.join_string import parse_join  # noqa: PLC0415 - few commands need it

        if "Join" not in created:
            return is_superseded(self.parsed, self._environ, path, created, data)
        try:
            return bool(parse_join(data.decode())) and len(data.split()) == 1
        except ValueError:
            return False


# Layout


def _token_text(token: Document, meta: bool) -> str:  # noqa: FBT001 - the signature that ``show`` expects
    rows = [("AccessorID", token.get("AccessorID", ""))]
    if "SecretID" in token:
        rows.append(("SecretID", token["SecretID"]))
    rows += [
        ("Description", token.get("Description", "")),
        ("Local", "true" if token.get("Local") else "false"),
        ("Create Time", go_time(token.get("CreateTime", ""))),
    ]
    if token.get("ExpirationTime"):
        rows.append(("Expiration Time", go_time(token["ExpirationTime"])))
    if token.get("AuthMethod"):
        rows.append(("Auth Method", token["AuthMethod"]))
    lines = [f"{name + ':':<18}{value}" for name, value in rows + _metadata(token, meta=meta)]
    if token.get("Policies"):
        lines.append("Policies:")
        lines += [f"   {each.get('ID', '')} - {each.get('Name', '')}" for each in token["Policies"]]
    if token.get("ServiceIdentities"):
        lines.append("Service Identities:")
        lines += [
            f"   {each.get('ServiceName', '')} (Datacenters: {', '.join(each.get('Datacenters') or ()) or 'all'})"
            for each in token["ServiceIdentities"]
        ]
    return "".join(f"{line}\n" for line in lines)


def _tokens_text(tokens: Iterable[Document], meta: bool) -> str:  # noqa: FBT001
    return "\n".join(_token_text(each, meta) for each in tokens)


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
        *_metadata(policy, meta=meta),
    ]


def _metadata(document: Document, *, meta: bool) -> list[tuple[str, str]]:
    if not meta:
        return []
    return [
        ("Hash", base64.b64decode(document.get("Hash") or "").hex()),
        ("Create Index", str(document.get("CreateIndex", 0))),
        ("Modify Index", str(document.get("ModifyIndex", 0))),
    ]


def go_time(text: str) -> str:
    """Return a time as Go prints it."""
    try:
        return f"{datetime.fromisoformat(text).astimezone(UTC):%Y-%m-%d %H:%M:%S} +0000 UTC"
    except ValueError:
        return text


# Mode


def _bootstrap(acl: ACL) -> None:
    try:
        acl.create(lambda: acl.call("Failed ACL bootstrapping", "PUT", "bootstrap"), _token_text, "SecretID")
    except CommandFailed as exc:
        if (index := re.search(r"reset index: ([0-9]+)", str(exc))) is None:
            raise
        raise CommandFailed(
            f"{exc}\nIf the management token is lost, write {index[1]} into the file acl-bootstrap-reset in the data_dir of "
            f"the leader{acl.leader()}, and repeat the command.\n"
            "The lost token stays valid until you delete it: caserver help lost-token"
        ) from exc


def _enable(acl: ACL) -> None:
    document: Document = {"Enabled": True}
    if policy := acl.parsed.text("default-policy"):
        document["DefaultPolicy"] = policy
    mode = acl.call("Failed to enable ACLs", "PUT", "mode", document=document)
    say(f"ACLs are enabled on all servers, default policy {mode.get('DefaultPolicy')}")


def _disable(acl: ACL) -> None:
    acl.call("Failed to disable ACLs", "PUT", "mode", document={"Enabled": False})
    say("ACLs are disabled on all servers")


# Tokens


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
        lambda: acl.call("Failed to create new token", "PUT", "token", document=document), _token_text, "SecretID"
    )


def _read_token(acl: ACL) -> None:
    if acl.parsed.switch("self"):
        acl.show(acl.call("Error reading token", "GET", "token", "self"), _token_text)
        return
    accessor_id = acl.token_id("Must specify the -id parameter")
    acl.show(acl.call(f'Error reading token "{accessor_id}"', "GET", "token", accessor_id), _token_text)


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
    acl.show(changed, _token_text, done="Token updated successfully.")


def _clone_token(acl: ACL) -> None:
    accessor_id = acl.token_id("Cannot clone a token without specifying the -id parameter")
    document = {"Description": acl.parsed.text("description")}
    token = acl.call("Failed to clone token", "PUT", "token", accessor_id, "clone", document=document)
    acl.show(token, _token_text, done="Token cloned successfully.")


def _delete_token(acl: ACL) -> None:
    acl.delete("token", acl.token_id("Must specify the -id parameter"))


def _list_tokens(acl: ACL) -> None:
    acl.show(acl.call("Failed to retrieve the token list", "GET", "tokens"), _tokens_text)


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


# Policies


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
    acl.show(acl.call("Failed to retrieve the policy list", "GET", "policies"), _policies_text)


def contents(given: str, what: str = "rules") -> str:
    """Return the text itself, of a file (``@FILE``) or of standard input (``-``)."""
    if given != "-" and not given.startswith("@"):
        return given
    try:
        return read_text(None if given == "-" else Path(given[1:]))
    except Unreadable as exc:
        raise CommandFailed(f"Error loading {what}: Failed to read file: {exc}") from exc


# Commands

FORMAT = (
    format_flag("pretty", "json"),
    Flag("meta", "Also show the hash and the indexes.", takes=Takes.NOTHING),
)
OUT = Flag(
    "out",
    "Write the secret to this file (0600) and do not print it. A failure leaves the file as it is. It replaces a "
    "former join string, an ended token, or one with the same permissions; anything else becomes FILE.kept-1.",
    kind=Kind.WRITE,
)
_TOKEN_ID = (
    Flag("id", "Accessor ID of the token. A unique prefix is enough.", kind=Kind.WORD),
    Flag("accessor-id", "The same as -id.", kind=Kind.WORD),
)
_POLICY_ID = (
    Flag("id", "ID of the policy. A unique prefix is enough.", kind=Kind.WORD),
    Flag("name", "Name of the policy.", kind=Kind.WORD),
)
DESCRIPTION = Flag("description", "Description for people.", kind=Kind.TEXT)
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
_POLICY_CONTENT = (
    DESCRIPTION,
    Flag("rules", "The rules; @FILE reads them from a file, - from standard input.", kind=Kind.CONTENT),
    Flag("valid-datacenter", "Datacenter where the policy is valid. The default is all.", Takes.VALUES, kind=Kind.WORD),
)


def acl_command(words: str, description: str, example: str, work: Callable[[ACL], None], *flags: Flag) -> Command:
    """Return a command that calls ``/v1/acl``."""
    return Command(
        words=words,
        description=description,
        example=f"caserver {example}",
        flags=api_flags(*flags),
        run=lambda parsed, environ: work(ACL(parsed, environ)),
    )


COMMANDS = (
    acl_command(
        "acl bootstrap",
        "Create the first management token. Its secret is shown only once. Authenticate with the bootstrap secret, which "
        "is in the file acl-bootstrap-secret in the data_dir of every server.",
        "acl bootstrap -token-file=/var/lib/caserver/acl-bootstrap-secret -out=management.token",
        _bootstrap,
        OUT,
        *FORMAT,
    ),
    acl_command(
        "acl enable",
        "Enable ACLs on all servers, or change the default policy. Needs a management token.",
        "acl enable -default-policy=deny",
        _enable,
        Flag(
            "default-policy",
            "Access when no rule matches: deny or allow. The default is the current policy, or deny if there is none.",
            kind=Kind.WORD,
        ),
    ),
    acl_command(
        "acl disable",
        "Disable ACLs on all servers. Every client may then do everything; tokens and policies are kept. Needs a management "
        "token.",
        "acl disable",
        _disable,
    ),
    acl_command(
        "policies create",
        "Create a policy.",
        'policies create -name=web -rules=\'service "web" { policy = "write" }\'',
        _create_policy,
        Flag("name", "Name of the policy.", kind=Kind.WORD),
        *_POLICY_CONTENT,
        *FORMAT,
    ),
    acl_command(
        "policies delete",
        "Delete a policy. Tokens with this policy lose its permissions.",
        "policies delete -name=web",
        _delete_policy,
        *_POLICY_ID,
    ),
    acl_command("policies", "List the policies.", "policies", _list_policies, *FORMAT),
    acl_command(
        "policies read",
        "Show a policy with its rules.",
        "policies read -name=global-management",
        _read_policy,
        *_POLICY_ID,
        *FORMAT,
    ),
    acl_command(
        "policies update",
        "Change a policy. Fields without a flag stay as they are.",
        "policies update -name=web -rules=@web.hcl",
        _update_policy,
        _POLICY_ID[0],
        Flag("name", "With -id: the new name. Without -id: the name of the policy.", kind=Kind.WORD),
        *_POLICY_CONTENT,
        Flag("no-merge", "Clear all fields without a flag.", takes=Takes.NOTHING),
        *FORMAT,
    ),
    acl_command(
        "tokens clone",
        "Create a token with the same permissions as another one.",
        "tokens clone -id=b6b85",
        _clone_token,
        *_TOKEN_ID,
        DESCRIPTION,
        *FORMAT,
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
        "tokens delete -id=b6b85",
        _delete_token,
        *_TOKEN_ID,
    ),
    acl_command("tokens", "List the tokens without their secrets.", "tokens", _list_tokens, *FORMAT),
    acl_command(
        "tokens read",
        "Show a token without its secret.",
        "tokens read -self",
        _read_token,
        *_TOKEN_ID,
        Flag("self", "Show the token of this request.", takes=Takes.NOTHING),
        *FORMAT,
    ),
    acl_command(
        "tokens update",
        "Change a token. Fields without a flag stay as they are.",
        "tokens update -id=b6b85 -append-policy-name=db",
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
    ),
)
