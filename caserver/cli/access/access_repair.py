"""The commands for the time after a theft: replace the own token, and end other management tokens and those of logins."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from caserver.cli.access.acl import ACL, as_body
from caserver.cli.access.management import is_management, managing_policies, read_access, rights_of
from caserver.cli.access.tokens import request_clone
from caserver.cli.calls import routes
from caserver.cli.calls.api import api_flags, token_file
from caserver.cli.files.out_files import warn_of_file
from caserver.cli.frame.failures import Action, Phrase, worded
from caserver.cli.frame.flags import Command, CommandFailed, Flag, Parsed, Takes, UsageError
from caserver.cli.printers.output import complain, format_flag
from caserver.cli.printers.results import conclude, narrate
from caserver.client.client import variable
from caserver.client.refusals import is_unknown_token
from caserver.common.file_types import exists, is_file
from caserver.common.files import replacing
from caserver.common.text.quoting import first_few, printable
from caserver.common.text.text_files import read_text
from caserver.server.state.stored.acl import ANONYMOUS_ID
from caserver.server.state.stored.login import HOST_METHOD

if TYPE_CHECKING:
    from caserver.common.answers.acl import TokenAnswer

_ROUNDS = 10


def _given_file(parsed: Parsed, environ: Mapping[str, str]) -> str:
    return parsed.text("token-file") or variable(environ, "HTTP_TOKEN_FILE")


def has_other_token(parsed: Parsed, environ: Mapping[str, str]) -> bool:
    """Return whether the caller acts with another token than the one in the file."""
    return bool(_given_file(parsed, environ)) and not token_file(parsed, environ)


def _replace_own_token(parsed: Parsed, environ: Mapping[str, str]) -> None:
    if has_other_token(parsed, environ):
        raise UsageError(
            "this command replaces a token in a file, but you have set -token or CASERVER_HTTP_TOKEN; "
            "save the token in a file, and give that file with -token-file"
        )
    replace_token(parsed, environ)


def replace_token(parsed: Parsed, environ: Mapping[str, str]) -> None:
    """Replace the token in a file.

    The new token has a file of its own until the old one is deleted, so an interruption loses neither.
    """
    given = _given_file(parsed, environ)
    if not given or not is_file(Path(given)):
        raise UsageError(
            "save the token in a regular file, and give that file in -token-file or CASERVER_HTTP_TOKEN_FILE"
        )
    path = Path(given).resolve()
    pending = path.with_name(f"{path.name}.next")

    def using(file: Path) -> ACL:
        return ACL(replace(parsed, given={**parsed.given, "token-file": str(file), "stale": False}), environ)

    try:
        read_text(path)  # with an empty file, the cluster would seem to have lost the token
        old, new = _accessor(using(path)), _accessor(using(pending)) if exists(pending) else ""
        if not (old or new):
            raise CommandFailed(f"The cluster does not know the token in {given}; see `caserver help lost-token`")
        is_continued = new not in ("", old)
        if not is_continued:
            with replacing(pending, is_own=lambda data: data == path.read_bytes(), tell=warn_of_file) as file:
                clone = request_clone(using(path), Action("create the new token"), old, {})
                file.write(f"{clone['SecretID']}\n".encode())
            new = clone["AccessorID"]
        if old:
            failure = Phrase(
                "The old token still works, and the new one is in {pending}. Correct this, and repeat the command",
                pending=pending,
            )
            using(pending).ask(failure, routes.DELETE_ACL_TOKEN_BY_ACCESSOR_ID.of(old))
        pending.replace(path)
    except OSError as exc:
        raise CommandFailed(f"Cannot replace {given}: {worded(exc)}; correct that, and repeat the command") from exc
    narrate(parsed, f"{given} has the new token {new}. The old one is deleted, so replace every copy of this file.")
    if is_continued:
        complain(
            f"Warning: an earlier run made this token. If {pending} was stolen since then, run this command again."
        )
    deleted = [old] if old else []
    if parsed.switch("delete-others"):
        deleted += _delete_others(using(path), new)
    else:
        _name_others(using(path), new)
    conclude(parsed, {"File": given, "AccessorID": new, "Deleted": deleted})


def _accessor(acl: ACL) -> str:
    """Return the accessor ID of the caller; empty if its token is unknown."""
    try:
        return acl.ask(Action("read the token"), routes.GET_ACL_TOKEN_SELF)["AccessorID"]
    except CommandFailed as exc:
        if is_unknown_token(exc.__cause__):
            return ""
        raise


def _other_managers(acl: ACL, own: str) -> tuple[list[TokenAnswer], set[str]]:
    """Return the management tokens other than ``own``, and the IDs of the policies that make one."""
    tokens, policies = read_access(acl)
    managing = managing_policies(policies)
    return [each for each in tokens if each["AccessorID"] != own and is_management(each, managing)], managing


def _delete_others(acl: ACL, own: str) -> list[str]:
    """Return the deleted IDs. Repeat until none is left: until its deletion, the token of a thief can make further ones."""
    deleted: list[str] = []
    for rounds in range(_ROUNDS):
        others, managing = _other_managers(acl, own)
        if not others:
            narrate(acl.parsed, "No other management token exists.")
            if rounds:
                complain("Warning: each honest person or program that used one needs a new token: caserver help tokens")
            return deleted
        for each in others:
            name = each["AccessorID"]
            if name == ANONYMOUS_ID:  # it cannot be deleted
                route = routes.PUT_ACL_TOKEN_BY_ACCESSOR_ID.of(name)
                change = as_body(route, each)
                change["Policies"] = [policy for policy in each["Policies"] if policy["ID"] not in managing]
                acl.ask(Action("change the anonymous token"), route, body=change)
                narrate(
                    acl.parsed, "Callers without a token had management permissions; these policies are detached now."
                )
            else:
                acl.ask(
                    Action("delete the management token {name}", name=name),
                    routes.DELETE_ACL_TOKEN_BY_ACCESSOR_ID.of(name),
                )
                deleted.append(name)
                narrate(
                    acl.parsed,
                    f"Deleted the management token {name} {json.dumps(each['Description'])}: {printable(rights_of(each))}",
                )
    raise CommandFailed("Somebody keeps creating management tokens; block that caller in your firewall, and try again")


def _name_others(acl: ACL, own: str) -> None:
    with suppress(CommandFailed):  # the token is replaced, so a failure must not look like that of the command
        if others := [each["AccessorID"] for each in _other_managers(acl, own)[0]]:
            complain(f"Warning: other management tokens stay valid: {first_few(others)}; -delete-others ends them")


def _delete_logins(parsed: Parsed, environ: Mapping[str, str]) -> None:
    """A token keeps the services of its login, so it would outlive a binding rule or a key that a thief has added."""
    acl = ACL(replace(parsed, given={**parsed.given, "stale": False}), environ)
    own, deleted = _accessor(acl), Counter[str]()
    logins = [each for each in acl.ask(Action("read the token list"), routes.GET_ACL_TOKENS) if each.get("AuthMethod")]
    for each in sorted(logins, key=lambda token: token["AuthMethod"] == HOST_METHOD):  # hosts may be thousands
        if (name := each["AccessorID"]) != own:  # a token cannot delete itself
            acl.ask(
                Phrase("Tokens of logins are left, so repeat the command. Error deleting {name}", name=name),
                routes.DELETE_ACL_TOKEN_BY_ACCESSOR_ID.of(name),
            )
            deleted[each["AuthMethod"]] += 1
    counts = (
        f"{count} of hosts" if method == HOST_METHOD else f"{count} of the auth method {printable(method)}"
        for method, count in deleted.items()
    )
    narrate(parsed, f"Deleted tokens of logins: {', '.join(counts) or 'none'}.")
    if deleted.keys() - {HOST_METHOD}:
        narrate(
            parsed, "Workload agents and signers log in again by themselves. Users of `caserver login` must repeat it."
        )
    conclude(parsed, {"Deleted": dict(deleted)})


REPLACE = Command(
    words="tokens replace",
    description="Replace the token in your token file, and delete the old token. The new token has the same "
    "permissions. The command needs acl:write. After an interruption, run it again.",
    example="caserver tokens replace -token-file=cluster/management.token",
    flags=api_flags(
        Flag(
            "delete-others",
            "Also delete every other token with acl:write or operator:write, as after a theft or a restore. "
            "This includes those of your own people and programs; `caserver review` lists them.",
            takes=Takes.NOTHING,
        ),
        format_flag("text", "json"),
    ),
    run=_replace_own_token,
)
COMMANDS = (
    Command(
        words="tokens delete-logins",
        description="Delete the tokens of all logins, as after a theft. That includes the tokens of hosts. Such a token keeps its "
        "services when you delete the binding rule, so correct rules and auth methods first. Workload agents and signers "
        "log in again by themselves; users of `caserver login` must repeat it. It needs acl:write.",
        example="caserver tokens delete-logins",
        flags=api_flags(format_flag("text", "json")),
        run=_delete_logins,
    ),
    REPLACE,
)
