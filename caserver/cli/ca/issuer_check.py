"""The warnings of a server about the issuer of JWT-SVIDs."""

from __future__ import annotations

from contextlib import suppress

from caserver.cli.api import API
from caserver.cli.flags import CommandFailed
from caserver.health import cluster
from caserver.pki.checks import Check


def issuer_warnings(api: API) -> list[str]:
    """Return the warnings; none if the server cannot show the issuer."""
    with suppress(CommandFailed):
        return list(api.get("", "/v1/connect/ca/jwt-issuer", stale="").get("Warnings", ()))
    return []


def check_issuer(api: API) -> list[Check]:
    """Return the warnings as checks, for programs written against release 0.4.0."""
    return cluster.check_issuer(issuer_warnings(api))
