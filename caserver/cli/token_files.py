"""When a new token may replace the token in a file. The servers show a secret only once, so the file may be its only copy."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from caserver.cli.api import API
from caserver.cli.flags import CommandFailed, Parsed
from caserver.cli.output import complain, escaped

_TOKEN = re.compile(rb"[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}\n?")
_OF_INIT = "admin.token"
_MANAGEMENT = "00000000-0000-0000-0000-000000000001"  # ID of the policy global-management


def token_with_secret(parsed: Parsed, environ: Mapping[str, str], secret: str) -> dict[str, Any] | None:
    """Return the token that has this secret; None if the cluster has none. CommandFailed if that is unknown."""
    from caserver.client.servers import is_unknown_token  # noqa: PLC0415 - loads the certificate library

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
    """Whether a file has a token that has ended, or one that ``new`` renews: with the same description and permissions."""
    if not _TOKEN.fullmatch(data):
        return False
    try:
        former = token_with_secret(parsed, environ, data.decode().strip())
    except CommandFailed:
        return False
    if former is None:  # or it is of another cluster, whose management token must not be lost
        return path.name != _OF_INIT and _MANAGEMENT not in _purpose(new)["policies"]
    if _purpose(former) != _purpose(new):
        return False
    if not (former.get("ExpirationTime") or former.get("AuthMethod")):
        command = f"caserver acl token delete -id={escaped(former.get('AccessorID'))}"
        complain(f"Note: the former token in {path} stays valid until you run: {command}")
    return True


def _purpose(token: Mapping[str, Any]) -> dict[str, Any]:
    return {
        "policies": {each.get("ID") for each in token.get("Policies") or ()},
        "services": {each.get("ServiceName") for each in token.get("ServiceIdentities") or ()},
        "origin": token.get("AuthMethod") or token.get("Description"),  # that of a login has its -meta
        "expires": bool(token.get("ExpirationTime")),
    }
