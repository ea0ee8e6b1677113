"""Commands for the time after a theft: replace the own token, and show everything that gives access."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

from caserver.cli.acl import ACL
from caserver.cli.api import api_flags
from caserver.cli.flags import Command, CommandFailed, Parsed, UsageError
from caserver.cli.output import complain, say
from caserver.client.client import variable
from caserver.common.files import replacing
from caserver.common.text.text_files import read_text


def _replace(parsed: Parsed, environ: Mapping[str, str]) -> None:
    """The new token has a file of its own until the old one is deleted, so an interruption loses neither."""
    given = parsed.text("token-file") or variable(environ, "HTTP_TOKEN_FILE")
    if not given or not Path(given).is_file():
        raise UsageError("give the regular file with the token in -token-file or CONSUL_HTTP_TOKEN_FILE")
    path = Path(given).resolve()
    pending = path.with_name(f"{path.name}.next")

    def using(file: Path) -> ACL:
        return ACL(_with(parsed, {"token-file": str(file)}), environ)

    try:
        read_text(path)  # with an empty file, the cluster would seem to have lost the token
        old, new = _accessor(using(path)), _accessor(using(pending)) if pending.exists() else ""
        if not (old or new):
            raise CommandFailed(f"The cluster does not know the token in {given}; see `caserver help lost-token`")
        is_continued = new not in ("", old)
        if not is_continued:
            with replacing(pending) as file:
                clone = using(path).call("Failed to create the new token", "PUT", "token", old, "clone", document={})
                file.write(f"{clone['SecretID']}\n".encode())
            new = clone["AccessorID"]
        if old:
            failure = (
                f"The old token still works, and the new one is in {pending}. Correct this, and repeat the command"
            )
            using(pending).call(failure, "DELETE", "token", old)
        pending.replace(path)
    except OSError as exc:
        raise CommandFailed(f"Cannot replace {given}: {exc}; correct that, and repeat the command") from exc
    say(f"{given} has the new token {new}. The old one is deleted, so replace every copy of this file.")
    if is_continued:
        complain(
            f"Warning: an earlier run made this token. If {pending} was stolen since then, run this command again."
        )


def _accessor(acl: ACL) -> str:
    """Return the accessor ID of the caller; empty if its token is unknown."""
    from caserver.client.servers import is_unknown_token  # noqa: PLC0415 - loads the certificate library

    try:
        return str(acl.call("Error reading the token", "GET", "token", "self")["AccessorID"])
    except CommandFailed as exc:
        if is_unknown_token(exc.__cause__):
            return ""
        raise


def _with(parsed: Parsed, flags: Mapping[str, str]) -> Parsed:
    return replace(parsed, given={**parsed.given, **flags})


def _review(parsed: Parsed, environ: Mapping[str, str]) -> int:
    from caserver.cli import VERBS  # noqa: PLC0415 - that module imports this one

    acl = ACL(parsed, environ)
    policies = acl.call("Failed to retrieve the policy list", "GET", "policies")
    methods = acl.call("Failed to retrieve the auth method list", "GET", "auth-methods")
    parts: list[tuple[str, dict[str, str]]] = [
        ("operator raft list-peers", {}),
        ("acl token list", {}),
        *(("acl policy read", {"id": each["ID"]}) for each in policies),
        ("acl host list", {}),
        *(("acl auth-method read", {"name": each["Name"]}) for each in methods),
        ("acl binding-rule list", {}),
        ("connect ca get-config", {}),
        ("connect ca service list", {}),
        ("connect ca partner list", {}),
        ("connect ca jwt-issuer status", {}),
        ("connect ca status", {}),
        ("connect ca roots", {}),
        ("connect ca doctor", {}),
    ]
    failures = 0
    for words, flags in parts:
        say(" ".join(["\n== caserver", words, *(f"-{name}={value}" for name, value in flags.items())]))
        try:
            VERBS[words].run(_with(parsed, flags), environ)
        except CommandFailed as exc:
            failures += 1
            complain(str(exc))
    return min(failures, 1)


COMMANDS = (
    Command(
        words="acl token replace",
        description="Replace the token in your token file by a new one with the same permissions, and delete the old one. It "
        "needs acl:write. After an interruption, run it again.",
        example="caserver acl token replace -token-file=cluster/management.token",
        flags=api_flags(),
        run=_replace,
    ),
    Command(
        words="operator review",
        description="Show everything that an intruder may have changed: servers, tokens, policies, hosts, auth methods, binding "
        "rules, the CA configuration, grants, partners, the issuer of JWT-SVIDs, denials, roots and health. The exit code is 1 if a part cannot be read.",
        example="caserver operator review",
        flags=api_flags(),
        run=_review,
    ),
)
