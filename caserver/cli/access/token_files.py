"""When a new token may replace the token in a file. The servers show a secret only once, so the file may be its only copy."""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from caserver.cli.calls.api import API
from caserver.cli.frame.flags import CommandFailed, Parsed
from caserver.cli.printers.output import complain, escaped
from caserver.client.refusals import is_unknown_token
from caserver.common.file_marks import is_marked, mark

_TOKEN = re.compile(rb"[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}\n?")
_MANAGEMENT = "00000000-0000-0000-0000-000000000001"  # ID of the policy global-management


def token_with_secret(parsed: Parsed, environ: Mapping[str, str], secret: str) -> dict[str, Any] | None:
    """Return the token that has this secret; None if the cluster has none. CommandFailed if that is unknown."""
    given = {name: value for name, value in parsed.given.items() if name not in ("token-file", "stale")}
    variables = {name: value for name, value in environ.items() if not name.endswith("_HTTP_TOKEN_FILE")}
    api = API(replace(parsed, given={**given, "token": secret}), variables)
    try:
        return dict(api.get("Error reading the token", "/v1/acl/token/self"))
    except CommandFailed as exc:
        if is_unknown_token(exc.__cause__):
            return None
        raise


def is_superseded(parsed: Parsed, environ: Mapping[str, str], path: Path, new: Mapping[str, Any], data: bytes) -> bool:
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
        command = f"caserver acl token delete -id={escaped(former.get('AccessorID'))}"
        complain(f"Note: the former token in {path} stays valid until you run: {command}")
    return True


def _has_ended(parsed: Parsed, environ: Mapping[str, str], path: Path, new: Mapping[str, Any], data: bytes) -> bool:
    """Whether an unknown token was one of this cluster. That of another cluster looks the same, and may still work."""
    if new.get("AuthMethod"):  # only a login writes no line end, and the next login makes up for its token
        return not data.endswith(b"\n")
    if _MANAGEMENT in _purpose(new)["policies"] and not new.get("ExpirationTime"):
        return False  # a restored copy has the trust domain of its original, but not the later tokens
    return is_marked(path, _trust_domain(parsed, environ) + data)


def mark_token(parsed: Parsed, environ: Mapping[str, str], path: Path, data: bytes) -> None:
    """Note which cluster has made the token in a file, so that it can be replaced when it has ended."""
    if _TOKEN.fullmatch(data):
        with suppress(CommandFailed):
            mark(path, _trust_domain(parsed, environ) + data)


def _trust_domain(parsed: Parsed, environ: Mapping[str, str]) -> bytes:
    """CommandFailed before the first root: without a trust domain, a token's mark would be the same as that of a leaf."""
    roots = API(parsed, environ, with_token=False).get("Error reading the roots", "/v1/connect/ca/roots")
    if not roots.get("TrustDomain"):
        raise CommandFailed("The CA has no root yet")
    return str(roots["TrustDomain"]).encode()


def _purpose(token: Mapping[str, Any]) -> dict[str, Any]:
    """Without the description, into which scripts write the date."""
    identities = token.get("ServiceIdentities") or ()
    return {
        "policies": {each.get("ID") for each in token.get("Policies") or ()},
        "services": {(each.get("ServiceName"), *(each.get("Datacenters") or ())) for each in identities},
        "method": token.get("AuthMethod"),
        "expires": bool(token.get("ExpirationTime")),
    }
