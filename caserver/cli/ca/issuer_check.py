"""The check of ``doctor`` for the issuer of JWT-SVIDs."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from caserver.cli.flags import CommandFailed
from caserver.pki.checks import Check

if TYPE_CHECKING:
    from caserver.cli.api import API


def check_issuer(api: API) -> list[Check]:
    """Return the warnings of the server about the issuer; nothing if the server cannot show it."""
    with suppress(CommandFailed):
        warnings = (each.partition("; ") for each in api.get("", "/v1/connect/ca/jwt-issuer", stale="")["Warnings"])
        return [Check("JWT issuer", problem, remedy, is_warning=True) for problem, _, remedy in warnings]
    return []
