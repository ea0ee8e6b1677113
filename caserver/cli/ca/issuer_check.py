"""The warnings of a server about the issuer of JWT-SVIDs."""

from __future__ import annotations

from caserver.cli.ca.notices import optional
from caserver.cli.calls import routes
from caserver.cli.calls.api import API
from caserver.health import issuer
from caserver.pki.checks import Check


def check_issuer(api: API) -> list[Check]:
    """Return the warnings as checks, for programs written against release 0.4.0."""
    return issuer.check_issuer(optional(api, routes.GET_CA_JWT_ISSUER, stale=""))
