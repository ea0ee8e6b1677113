"""Saves a new token, and decides whether it may replace the token in a file, which may be the only copy of that secret."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from caserver.cli.access.acl import ACL
from caserver.cli.access.new_secrets import NewSecret, deliver, undelivered
from caserver.cli.access.texts import AccessPrinter
from caserver.cli.calls import routes
from caserver.cli.calls.api import API
from caserver.cli.frame.failures import Action
from caserver.cli.frame.flags import CommandFailed, Parsed
from caserver.cli.frame.own_flags import with_own_flags
from caserver.cli.printers.output import complain, escaped
from caserver.client.refusals import is_unknown_token
from caserver.common.file_marks import is_marked, mark
from caserver.server.state.stored.acl import MANAGEMENT_ID

if TYPE_CHECKING:
    from caserver.common.answers.acl import TokenAnswer

_TOKEN = re.compile(rb"[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}\n?")


def new_token(
    parsed: Parsed, environ: Mapping[str, str], token: TokenAnswer, remedy: str = ""
) -> NewSecret[TokenAnswer]:
    """Prepare the delivery of a token. ``remedy`` replaces the advice to delete a token whose secret is lost."""
    public = token.copy()
    secret = public.pop("SecretID", "")
    name = escaped(token.get("AccessorID"))
    message = undelivered(
        f"token {name}", remedy or "Delete it with: " + with_own_flags(f"caserver tokens delete -id={name}")
    )
    return NewSecret(
        token, public, secret, message, lambda path, data: is_superseded(parsed, environ, path, token, data)
    )


def deliver_token(acl: ACL, request: Callable[[], TokenAnswer], printer: AccessPrinter, remedy: str = "") -> None:
    """Print the token that ``request`` creates, or save its secret in the file of -out."""
    on_saved = partial(mark_token, acl.parsed, acl.environ)
    deliver(
        acl,
        lambda: new_token(acl.parsed, acl.environ, request(), remedy),
        printer.token,
        on_saved,
        done="Created the token.",
    )


def token_with_secret(parsed: Parsed, environ: Mapping[str, str], secret: str) -> TokenAnswer | None:
    """Return the token that has this secret; None if the cluster has none. CommandFailed if that is unknown."""
    given = {name: value for name, value in parsed.given.items() if name not in ("token-file", "stale")}
    variables = {name: value for name, value in environ.items() if not name.endswith("_HTTP_TOKEN_FILE")}
    api = API(replace(parsed, given={**given, "token": secret}), variables)
    try:
        return api.ask(Action("read the token"), routes.GET_ACL_TOKEN_SELF)
    except CommandFailed as exc:
        if is_unknown_token(exc.__cause__):
            return None
        raise


def is_superseded(parsed: Parsed, environ: Mapping[str, str], path: Path, new: TokenAnswer, data: bytes) -> bool:
    """Whether a file has a token that has ended, or one that ``new`` renews: with the same permissions."""
    if not _TOKEN.fullmatch(data):
        return False
    try:
        former = token_with_secret(parsed, environ, data.decode().strip())
        if former is None:
            return _has_ended(parsed, environ, path, new, data)
    except CommandFailed:
        return False
    if _purpose(former) != _purpose(new):
        return False
    if not (former.get("ExpirationTime") or former.get("AuthMethod")):
        command = with_own_flags(f"caserver tokens delete -id={escaped(former.get('AccessorID'))}")
        complain(f"Note: the former token in {path} stays valid until you run: {command}")
    return True


def _has_ended(parsed: Parsed, environ: Mapping[str, str], path: Path, new: TokenAnswer, data: bytes) -> bool:
    """Whether an unknown token was one of this cluster. That of another cluster looks the same, and may still work."""
    if new.get("AuthMethod"):  # only a login writes no line end, and the next login makes up for its token
        return not data.endswith(b"\n")
    if MANAGEMENT_ID in _policy_ids(new) and not new.get("ExpirationTime"):
        return False  # a restored copy has the trust domain of its original, but not the later tokens
    return is_marked(path, _trust_domain(parsed, environ) + data)


def mark_token(parsed: Parsed, environ: Mapping[str, str], path: Path, data: bytes) -> None:
    """Note which cluster has made the token in a file, so that it can be replaced when it has ended."""
    if _TOKEN.fullmatch(data):
        with suppress(CommandFailed):
            mark(path, _trust_domain(parsed, environ) + data)


def _trust_domain(parsed: Parsed, environ: Mapping[str, str]) -> bytes:
    """CommandFailed before the first root: without a trust domain, a token's mark would be the same as that of a leaf."""
    roots = API(parsed, environ, with_token=False).ask(Action("read the roots"), routes.GET_CA_ROOTS)
    if not roots.get("TrustDomain"):
        raise CommandFailed("The CA has no root yet")
    return roots["TrustDomain"].encode()


def _policy_ids(token: TokenAnswer) -> set[str | None]:
    return {link.get("ID") for link in token.get("Policies") or ()}


def _purpose(token: TokenAnswer) -> dict[str, object]:
    """Without the description, into which scripts write the date."""
    identities = token.get("ServiceIdentities") or ()
    return {
        "policies": _policy_ids(token),
        "services": {(each.get("ServiceName"), *(each.get("Datacenters") or ())) for each in identities},
        "method": token.get("AuthMethod"),
        "expires": bool(token.get("ExpirationTime")),
    }
