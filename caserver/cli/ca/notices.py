"""Warnings that commands add from further requests. A request that fails adds none."""

from __future__ import annotations

import json
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from caserver.cli.frame.flags import CommandFailed
from caserver.client import UnexpectedResponse

if TYPE_CHECKING:
    from caserver.cli.calls.api import API


def unreachable_partners(api: API, warnings: list[str]) -> list[str]:
    """Return a warning for each caserver whose confirmation a revocation would wait for in vain.

    ``warnings`` are those of its plan. They name the partners that confirm, so other clusters need no further request.
    """
    if not any("partners" in each for each in warnings):
        return []
    with suppress(CommandFailed):
        return [
            f"the last fetch from the partner {each['TrustDomain']} has failed ({each['Error']}). The revocation waits "
            "for its confirmation; repair that first, or -force cuts it off"
            for each in api.get("", "/v1/connect/ca/partners").get("Partners", ())
            if each["Error"] and each["TrustsUs"]
        ]
    return []


def health_document(api: API, path: str, **query: str) -> Any:
    """Return the JSON answer, also if its status says that something is wrong."""
    try:
        return api.get(f"Error reading {path}", path, **query)
    except CommandFailed as exc:
        refusal = exc.__cause__
        if isinstance(refusal, UnexpectedResponse) and refusal.text.startswith("{"):
            return json.loads(refusal.text)
        raise


def unfinished_revocation(api: API) -> Any:
    """Return the unfinished revocation; an empty answer if there is none, or if the cluster cannot show it."""
    with suppress(CommandFailed):
        found = api.get("", "/v1/connect/ca/revocation")
        if found.get("RootIDs"):
            return found
    return {}


def problems_of_leader(api: API) -> list[str]:
    """Return the problems that the leader knows, such as a key or a provider that does not sign."""
    health: Any = {}
    with suppress(CommandFailed):
        health = health_document(api, "/v1/operator/autopilot/health")
    return [f"{each['Code']}: {each['Reason']}" for each in health.get("Degraded", ())]
