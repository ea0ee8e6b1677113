"""``caserver acl``, and what all commands about tokens, policies, logins and hosts share."""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from http import HTTPStatus
from pathlib import Path
from typing import Any
from urllib.parse import quote

from caserver.cli.access.token_files import is_superseded, mark_token, token_with_secret
from caserver.cli.calls.api import API, api_flags
from caserver.cli.files.out_files import output_file
from caserver.cli.frame.flags import Command, CommandFailed, Flag, Kind, Parsed, Subject, Takes
from caserver.cli.frame.style import is_released
from caserver.cli.printers.lists import Listing, show_list
from caserver.cli.printers.output import complain, escaped, format_flag, say, server_now
from caserver.cli.printers.results import show_data
from caserver.cli.printers.streams import flush
from caserver.client import Answer, UnexpectedResponse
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

    def __init__(self, parsed: Parsed, environ: Mapping[str, str], api: API | None = None) -> None:
        """``api`` is for a command that has one already; they then share a connection."""
        self.parsed, self._environ = parsed, environ
        self._api = api or API(parsed, environ)
        self._answer: Answer | None = None

    @property
    def now(self) -> datetime | None:
        """The time of the latest answer, by the clock of the server."""
        return server_now(self._answer.headers) if self._answer else None

    def call(
        self,
        failure: str,
        method: str,
        *path: str,
        document: Document | None = None,
        query: Mapping[str, str] | None = None,
    ) -> Any:
        """Send one request and return the JSON answer; CommandFailed with ``failure`` in front."""
        target = "/".join(("/v1/acl", *(quote(each, safe="") for each in path)))
        body = None if method == "GET" else b"" if document is None else json.dumps(document).encode()
        self._answer = self._api.call(failure, method, target, body=body, query=query)
        return self._answer.json()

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

    def delete(
        self, kind: str, name: str, query: Mapping[str, str] | None = None, *, is_missing: bool | None = None
    ) -> None:
        """Delete the object of a kind, such as ``auth method``, by its ID or name.

        A missing object is only a warning, because scripts repeat a deletion. Without ``is_missing``, a read finds out.
        """
        is_missing = self._is_missing(kind, name) if is_missing is None else is_missing
        if is_missing and kind == "token":
            self._refuse_secret(name)
        self.call(f'Error deleting {kind} "{name}"', "DELETE", kind.replace(" ", "-"), name, query=query)
        if is_missing:
            listing = f"caserver acl {kind.replace(' ', '-')} list"
            complain(f'Warning: there is no {kind} "{name}", so nothing was deleted; check it with `{listing}`')
        if not is_missing or self.parsed.text("format") == "json":
            text = f'Deleted the {kind} "{self.parsed.text("name") or name}".'
            text = f'{kind.capitalize()} "{name}" deleted successfully' if is_released() else text
            show_data(self.parsed, {"ID": name, "Deleted": not is_missing}, lambda _: text)

    def _is_missing(self, kind: str, name: str) -> bool:
        """Whether the servers lack an object. After any other failure, the deletion reports the reason."""
        try:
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
        show_data(self.parsed, document, lambda found: as_text(found, self.parsed.switch("meta")) + "\n")

    def show_secret(
        self, created: Document, as_text: Callable[[Any, bool], str], *, done: str = "", remedy: str = ""
    ) -> None:
        """Print a new token or join string. If the output fails, say that it exists."""
        with _telling(undelivered(created, remedy)):
            self.show(created, as_text, done=done)

    def show_list(self, items: Any, long: Callable[[Any, bool], str], short: Callable[[Any], Listing]) -> None:
        """Print a list; see ``lists.show_list``."""
        show_list(self.parsed, items, lambda found: long(found, self.parsed.switch("meta")) + "\n", short)

    def create(
        self, request: Callable[[], Document], as_text: Callable[[Any, bool], str], *secrets: str, remedy: str = ""
    ) -> None:
        """Print the answer of ``request`` without its ``secrets`` if -out names a file, which gets the first of them.

        The file is opened before the request, because the server shows a secret only once. ``remedy``: see ``undelivered``.
        """
        if "out" not in self.parsed.given:
            return self.show_secret(request(), as_text, remedy=remedy)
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
            self.show_secret(created, as_text, remedy=remedy)
            raise CommandFailed(f"{failure}: {exc.strerror}. Copy the secret from the output") from exc
        with _telling(f"The new secret is valid, and was saved in {escaped(str(path))}."):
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


@contextmanager
def _telling(message: str) -> Iterator[None]:
    """Print a message to standard error if the output of this block cannot be written."""
    try:
        yield
        flush()
    except OSError:
        complain(message)
        raise


def undelivered(created: Document, remedy: str = "") -> str:
    """Return the message about a new token or join string whose secret could not be written.

    ``remedy`` replaces the command that deletes it.
    """
    if "AccessorID" in created:
        name = escaped(created["AccessorID"])
        subject, command = f"token {name}", f"caserver acl token delete -id={name}"
    else:
        name = escaped(created.get("ID"))
        subject = f"join {'string' if 'Join' in created else 'token'} for the host {name}"
        command = f"caserver acl host delete -id={name}"
    remedy = remedy or f"Delete it with: {command}"
    return f"The new {subject} is valid, but its secret could not be written.\n{remedy}"


# Layout


def token_text(token: Document, meta: bool) -> str:  # noqa: FBT001 - the signature that ``show`` expects
    """Return all members of a token, one a line."""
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
    lines = [f"{name + ':':<18}{value}" for name, value in rows + metadata(token, meta=meta)]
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


def metadata(document: Document, *, meta: bool) -> list[tuple[str, str]]:
    """Return the rows that the flag -meta adds."""
    if not meta:
        return []
    return [
        ("Hash", base64.b64decode(document.get("Hash") or "").hex()),
        ("Create Index", str(document.get("CreateIndex", 0))),
        ("Modify Index", str(document.get("ModifyIndex", 0))),
    ]


def go_time(text: str) -> str:
    """Return a time as Go prints it; under a short name, without the offset."""
    try:
        return (
            f"{datetime.fromisoformat(text).astimezone(UTC):%Y-%m-%d %H:%M:%S} {'+0000 ' if is_released() else ''}UTC"
        )
    except ValueError:
        return text


# Mode


def _bootstrap(acl: ACL) -> None:
    remedy = "You need another management token to delete it. To get one, see `caserver help lost-token`."
    try:
        acl.create(
            lambda: acl.call("Failed ACL bootstrapping", "PUT", "bootstrap"), token_text, "SecretID", remedy=remedy
        )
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
    text = f"ACLs are enabled on all servers, default policy {mode.get('DefaultPolicy')}"
    show_data(acl.parsed, mode, lambda _: text)


def _disable(acl: ACL) -> None:
    mode = acl.call("Failed to disable ACLs", "PUT", "mode", document={"Enabled": False})
    show_data(acl.parsed, mode, lambda _: "ACLs are disabled on all servers")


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
    "Write the secret to this file (mode 0600) instead of printing it. The file is never half written. The command "
    "overwrites a former join string, an invalid token, or a token with the same permissions. It renames any other file "
    "to FILE.kept-1.",
    kind=Kind.WRITE,
)
DESCRIPTION = Flag("description", "Description for people.", kind=Kind.TEXT)


def acl_command(
    words: str,
    description: str,
    example: str,
    work: Callable[[ACL], None],
    *flags: Flag,
    subject: Subject | None = None,
) -> Command:
    """Return a command that calls ``/v1/acl``."""
    return Command(
        words=words,
        description=description,
        example=f"caserver {example}",
        flags=api_flags(*flags),
        run=lambda parsed, environ: work(ACL(parsed, environ)),
        subject=subject,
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
        FORMAT[0],
    ),
    acl_command(
        "acl disable",
        "Disable ACLs on all servers. Every client may then do everything; tokens and policies are kept. Needs a management "
        "token.",
        "acl disable",
        _disable,
        FORMAT[0],
    ),
)
