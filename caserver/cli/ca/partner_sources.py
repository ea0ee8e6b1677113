"""Describes the source of a partner by addresses and fingerprints, which the operators of both clusters can compare."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from caserver.common.answers.federation import Partner

_DIGITS = 32  # of a SHA-256; nobody can make a certificate that matches so many


def source_lines(partner: Partner) -> list[str]:
    """Return the lines for a partner of the API. A server of release 0.3.0 names only addresses and roots."""
    return lines_of(
        urls=partner["URLs"],
        endpoint_id=partner.get("EndpointID", ""),
        endpoint_ca=partner.get("EndpointCAHash", ""),
        https_cas=partner.get("Fingerprints", ()),
        roots=partner["Roots"],
    )


def lines_of(
    *, urls: Iterable[str], https_cas: Iterable[str], roots: Iterable[str], endpoint_id: str = "", endpoint_ca: str = ""
) -> list[str]:
    """Return the lines for any source. CAs and roots are given by their fingerprints."""
    facts = {
        "addresses": ", ".join(urls),
        "endpoint ID": endpoint_id,
        "file with the CAs of the endpoint": fingerprints([endpoint_ca]),
        "CAs of HTTPS": fingerprints(https_cas),
        "roots": fingerprints(roots) or "none",
    }
    return [f"{name}: {value}" for name, value in facts.items() if value]


def fingerprints(digests: Iterable[str]) -> str:
    """Return the beginnings of all fingerprints. None is left out, because a thief may have added one to the real ones."""
    return ", ".join(each[:_DIGITS] for each in sorted(digests))
