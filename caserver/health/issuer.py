"""The warning about an issuer of JWT-SVIDs whose URL leads to no server."""

from __future__ import annotations

from typing import TYPE_CHECKING

from caserver.common.former_sentences.health import advice_in
from caserver.common.note_codes import NoteCode
from caserver.common.problems import Advice
from caserver.health.codes import finding
from caserver.pki.checks import Check
from caserver.remedies import outside

if TYPE_CHECKING:
    from caserver.common.answers.jwts import Issuer


def lost_url(url: str) -> Advice:
    """Word the warning."""
    return Advice(
        f"the issuer URL {url} names no server of this cluster, so verifiers may get no keys",
        "unless a proxy answers there, give the new URL to `caserver jwt-issuer enable -url`, or let that name lead to "
        "the servers and add it to tls.names",
    )


def check_issuer(issuer: Issuer | None) -> list[Check]:
    """Return the warning in the answer of ``/v1/connect/ca/jwt-issuer`` as a finding."""
    if issuer is None:
        return []
    if notes := issuer.get("WarningCodes"):
        warnings = [lost_url(issuer["URL"]) for note in notes if note["Code"] == NoteCode.ISSUER_URL_LOST]
    else:
        warnings = [advice_in(warning) for warning in issuer.get("Warnings", ())]
    return [
        finding("JWTIssuerLost", "JWT issuer", problem, outside(remedy) if remedy else None)
        for problem, remedy in warnings
    ]
