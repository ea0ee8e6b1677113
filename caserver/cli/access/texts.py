"""How the commands about access show times, tokens and deletions."""

from __future__ import annotations

import base64
from collections.abc import Iterable
from datetime import UTC, datetime
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from caserver.common.answers.acl import PolicyAnswer, TokenAnswer


class AccessPrinter:
    """Words what the commands about tokens, policies, logins and hosts share."""

    time_format = "%Y-%m-%d %H:%M:%S UTC"

    def time(self, text: str) -> str:
        """Return a time of the API in UTC; any other text stays."""
        try:
            return datetime.fromisoformat(text).astimezone(UTC).strftime(self.time_format)
        except ValueError:
            return text

    def deleted(self, kind: str, key: str, name: str) -> str:
        """Return the result of a deletion. ``key`` was in the request; ``name`` is empty unless the user gave one."""
        return f'Deleted the {kind} "{name or key}".'

    def token(self, token: TokenAnswer, meta: bool) -> str:  # noqa: FBT001 - the signature that ``show`` expects
        """Return all members of a token, one a line."""
        rows = [("AccessorID", token.get("AccessorID", ""))]
        if "SecretID" in token:
            rows.append(("SecretID", token["SecretID"]))
        rows += [
            ("Description", token.get("Description", "")),
            ("Local", "true" if token.get("Local") else "false"),
            ("Create Time", self.time(token.get("CreateTime", ""))),
        ]
        if token.get("ExpirationTime"):
            rows.append(("Expiration Time", self.time(token["ExpirationTime"])))
        if token.get("AuthMethod"):
            rows.append(("Auth Method", token["AuthMethod"]))
        lines = [f"{name + ':':<18}{value}" for name, value in rows + metadata(token, meta=meta)]
        if token.get("Policies"):
            lines.append("Policies:")
            lines += [f"   {link.get('ID', '')} - {link.get('Name', '')}" for link in token["Policies"]]
        if token.get("ServiceIdentities"):
            lines.append("Service Identities:")
            lines += [
                f"   {service.get('ServiceName', '')} (Datacenters: {', '.join(service.get('Datacenters') or ()) or 'all'})"
                for service in token["ServiceIdentities"]
            ]
        return "".join(f"{line}\n" for line in lines)


PLAIN = AccessPrinter()


def metadata(document: TokenAnswer | PolicyAnswer, *, meta: bool) -> list[tuple[str, str]]:
    """Return the rows that the flag -meta adds."""
    if not meta:
        return []
    return [
        ("Hash", base64.b64decode(document.get("Hash") or "").hex()),
        ("Create Index", str(document.get("CreateIndex", 0))),
        ("Modify Index", str(document.get("ModifyIndex", 0))),
    ]


def labelled(rows: Iterable[tuple[str, object]], *, indent: str = "") -> str:
    """Return one line for each name and value."""
    return "".join(f"{indent}{name + ':':<14}{value}\n" for name, value in rows)
