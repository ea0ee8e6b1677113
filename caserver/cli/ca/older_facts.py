"""Collects the facts about health from a server of release 0.4.0 or older, which does not judge them itself."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from datetime import datetime
from http import HTTPStatus

from caserver.cli.ca.notices import health_document, optional
from caserver.cli.calls import routes
from caserver.cli.calls.api import API
from caserver.cli.calls.retries import status_of
from caserver.cli.cluster.upgrade import NoLevels, read_upgrade
from caserver.cli.frame.failures import Action
from caserver.cli.frame.flags import CommandFailed
from caserver.common.former_sentences.health import chains_code
from caserver.health.algorithms import has_unusual_root
from caserver.health.facts import HOSTS, NO_ACL_READ, REPORTS, TOO_OLD, Facts, Gap, ManagementToken
from caserver.pki.checks import Check

_PAGE = 1000
_SERVICES_MAX = 10_000  # names that are checked; the server sorts all services for each page


def complete(api: API, facts: Facts, *, restored_index: int, with_key_exchange: bool) -> None:
    """Add all further facts to the roots and the problems; CommandFailed if the health of the servers cannot be read."""
    facts.is_led = all(problem["Code"] != "NoLeader" for problem in facts.problems)
    query = {} if facts.is_led else {"stale": ""}  # a server without a leader would wait for an election
    facts.health = health_document(api, routes.GET_OPERATOR_AUTOPILOT_HEALTH, **query)
    facts.forecast = health_document(api, routes.GET_CA_FORECAST, **query)
    with suppress(NoLevels):
        facts.upgrade = read_upgrade(api, **query)
    facts.keyring = optional(api, routes.GET_OPERATOR_KEYRING, stale="")
    facts.services = list(_services(api))
    facts.settings = _settings(api)
    _add_hosts(api, facts)
    if restored_index:
        facts.tokens = _management_tokens(api, restored_index)
    facts.issuer = optional(api, routes.GET_CA_JWT_ISSUER, stale="")
    if facts.is_led and (pending := optional(api, routes.GET_CA_CLEANUP)):
        facts.cleanups = pending.get("Cleanups") or ()
    if facts.bundle["Roots"]:
        _add_holders(api, facts, query)
    if found := optional(api, routes.GET_CA_CHAINS, stale=""):
        fails_at = datetime.fromisoformat(found["FailsAt"]) if found["FailsAt"] else None
        facts.chains = Check(
            "chains", found["Result"], found["Remedy"], fails_at, found["IsWarning"], chains_code(found)
        )
    if with_key_exchange or has_unusual_root(facts.bundle["Roots"]):
        facts.algorithms = optional(api, routes.GET_CA_ALGORITHMS, stale="")


def _settings(api: API) -> Mapping[str, object]:
    """Return the settings of the server. They are empty only if the token may not read them, which the check then says."""
    try:
        answer = api.send(None, routes.GET_AGENT_SELF)
        settings = routes.GET_AGENT_SELF.decode(answer).get("DebugConfig", {})
    except CommandFailed as exc:
        return {} if status_of(exc) == HTTPStatus.FORBIDDEN else {"Backups": None}
    return settings | {"Backups": answer.headers.get("X-Caserver-Backups")}


def _add_hosts(api: API, facts: Facts) -> None:
    try:
        facts.hosts = api.ask(None, routes.GET_ACL_HOSTS_STATUS, query={"stale": ""})
    except CommandFailed as exc:
        reasons = {HTTPStatus.NOT_FOUND.value: TOO_OLD, HTTPStatus.FORBIDDEN.value: NO_ACL_READ}
        if status_of(exc) != HTTPStatus.UNAUTHORIZED:  # ACLs are off, so no host can join
            facts.unread[HOSTS] = reasons.get(status_of(exc), Gap(str(exc)))


def _add_holders(api: API, facts: Facts, query: dict[str, str]) -> None:
    try:
        facts.holders = api.ask(Action("read the holders"), routes.GET_CA_HOLDERS, query=query)
    except CommandFailed as exc:
        facts.unread[REPORTS] = TOO_OLD if status_of(exc) == HTTPStatus.NOT_FOUND else Gap(str(exc))


def _management_tokens(api: API, restored_index: int) -> list[ManagementToken]:
    from caserver.server.state.stored import acl  # noqa: PLC0415 - only a restored cluster needs it

    return [
        ManagementToken(
            token["AccessorID"], token["CreateIndex"] <= restored_index, token["Description"] == acl.INITIAL_DESCRIPTION
        )
        for token in optional(api, routes.GET_ACL_TOKENS, policy=acl.MANAGEMENT_ID, stale="") or ()
    ]


def _services(api: API) -> Iterator[str]:
    """Yield the names of services with live leaves; none if the server cannot list them."""
    for offset in range(0, _SERVICES_MAX, _PAGE):
        found = optional(api, routes.GET_CA_LEAVES, stale="", limit=str(_PAGE), offset=str(offset))
        leaves = found.get("Leaves", []) if found else []
        yield from (leaf["Service"] for leaf in leaves)
        if len(leaves) < _PAGE:
            return
