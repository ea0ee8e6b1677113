"""Errors for a Vault that gives no usable answer.

A proxy sends the same status codes as Vault. So an error names a cause only if Vault's own JSON shows it, and otherwise gives
the status and the address. Its remedy is the repair; only the handler of a command adds the repetition.
"""

from __future__ import annotations

from http import HTTPStatus
from urllib.parse import urlsplit

from caserver.errors import ProviderRefused, ProviderUnavailable
from caserver.remedies import Remedy, outside, run
from caserver.server.providers.vault.answers import Answer


class NotVault(ProviderRefused):
    """Another program answers at the address, such as Vault's web UI or a proxy."""


def unavailable(address: str, problem: str, remedy: Remedy | None = None) -> ProviderUnavailable:
    """Return the error for a problem. The default remedy fits every problem whose cause is unknown."""
    remedy = remedy or outside(f"check that Vault runs at {address}, and that the servers of caserver reach it")
    return ProviderUnavailable(f"Vault at {address} {problem}").with_remedy(remedy)


def failed(address: str, answer: Answer, health: Answer) -> ProviderUnavailable:
    """Return the error for a status of 500 or more. ``health`` is the answer of ``sys/health`` right afterwards."""
    if health.data.get("initialized") is False:  # never advise to initialize it: its storage may only be detached
        remedy = outside(f"check that {address} leads to the right Vault, and that this Vault has its storage")
        return unavailable(address, "is not initialized", remedy)
    if health.data.get("sealed") is True or answer.is_sealed:
        return unavailable(address, "is sealed", outside(f"unseal Vault at {address}"))
    if answer.is_foreign:
        remedy = outside(f"check that Vault runs behind {address}, and read the log of the proxy there")
        return unavailable(address, f"failed with status {answer.status}, in an answer that is not Vault's own", remedy)
    if answer.says("requested usage issuing-certificates"):  # Vault does not log this
        remedy = run("roots renew-intermediate").given("if it is the intermediate")
        remedy = remedy.otherwise(outside("give it that usage again"), "if it is the root and is not revoked")
        new_root = outside("make another root the default issuer").then(run("rotate -force-without-cross-signing"))
        condition = "only if the root is revoked, and services may reject new leaves until they have the new root"
        problem = "has an issuer that may not sign: it is revoked, or lacks the usage issuing-certificates"
        return unavailable(address, problem, remedy.otherwise(new_root, condition))
    remedy = outside(f"read the log of Vault at {address}")
    if health.data.get("standby") is True:
        remedy = _active_server(address).otherwise(remedy, "if it has one")
    return unavailable(address, f"failed with status {answer.status}", remedy)


def redirects(address: str, status: int) -> ProviderUnavailable:
    """Return the error for a redirect. A standby sends 307 also while no server is active, and no address helps then."""
    remedy = outside("use the address at which Vault itself answers, with the right scheme")
    if status == HTTPStatus.TEMPORARY_REDIRECT:
        other = outside("use the address of that server or of a load balancer")
        remedy = _active_server(address).otherwise(other, "if it has one and the redirects go on")
    return unavailable(address, f"redirects ({status}), which is not followed", remedy)


def throttled(address: str, answer: Answer) -> ProviderUnavailable:
    """Return the error for the status 429."""
    if not answer.is_foreign and answer.says("rate limit"):
        remedy = outside(f"raise the rate limit quota of Vault at {address}")
        return unavailable(address, "refuses requests: its rate limit is reached", remedy)
    remedy = outside(f"read the logs of Vault at {address}, and of any proxy in front of it")
    return unavailable(address, f"refuses requests with status {answer.status}", remedy)


def not_vault(address: str, answer: Answer) -> NotVault:
    """Return the error for an answer that does not come from Vault's API."""
    remedy = outside(f"check that {address} leads to Vault, and that a proxy there passes all requests on")
    if (parts := urlsplit(address)).path:  # as copied from a browser; a proxy may need it, though
        remedy = outside(f"use the address {parts.scheme}://{parts.netloc}, without the path").otherwise(remedy)
    form = "a web page" if answer.ok else f"status {answer.status}"
    return NotVault(f"Address: {address} does not answer as Vault's API, but with {form}").with_remedy(remedy)


def _active_server(address: str) -> Remedy:
    return outside(f"check that the cluster of Vault at {address} has a quorum and an active server")
