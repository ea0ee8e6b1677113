"""Describes the source of a partner by addresses and fingerprints, which the operators of both clusters can compare."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

_DIGITS = 32  # of a SHA-256; nobody can make a certificate that matches so many


def source_lines(partner: Any) -> list[str]:
    """Return the lines for a partner of the API. A server of release 0.3.0 names only addresses and roots."""
    facts = {
        "addresses": ", ".join(partner["URLs"]),
        "endpoint ID": partner.get("EndpointID", ""),
        "file with the CAs of the endpoint": fingerprints([partner.get("EndpointCAHash", "")]),
        "CAs of HTTPS": fingerprints(partner.get("Fingerprints", ())),
        "roots": fingerprints(partner["Roots"]) or "none",
    }
    return [f"{name}: {value}" for name, value in facts.items() if value]


def fingerprints(digests: Iterable[str]) -> str:
    """Return the beginnings of all fingerprints. None is left out, because a thief may have added one to the real ones."""
    return ", ".join(each[:_DIGITS] for each in sorted(digests))
