"""The warnings of a server about the issuer of JWT-SVIDs."""

from __future__ import annotations

from caserver.cli.ca.older_facts import issuer_warnings
from caserver.cli.calls.api import API
from caserver.health import cluster
from caserver.pki.checks import Check


def check_issuer(api: API) -> list[Check]:
    """Return the warnings as checks, for programs written against release 0.4.0."""
    return cluster.check_issuer(issuer_warnings(api))
