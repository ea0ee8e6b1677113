"""``doctor -tls`` for a service with outdated files: whether its reload is already planned, so that waiting is enough.

The servers know holders by service, not by address. So the advice names the holders, and keeps the repair as an alternative.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import datetime
from typing import TYPE_CHECKING

from caserver.cli.calls import routes
from caserver.cli.calls.api import API, CallFailed
from caserver.common.holder_times import COMMAND_TIMEOUT
from caserver.errors import InvalidConfig, InvalidCSR
from caserver.health.holders import titles
from caserver.pki.certificates import read_first, uri_sans
from caserver.pki.checks import Check
from caserver.pki.spiffe import parse_service_uri
from caserver.remedies import Remedy, outside, received, run, wait

if TYPE_CHECKING:
    from caserver.common.answers.holders import Straggler

_UNDER_WAY = frozenset({"Moving", "Loading"})  # reasons of holders that follow by themselves, without naming a time
_MAY_BE_PLANNED = outside("wait that long for its reload").given(
    "if its workload agent has exec_spread or exec_roots_spread"
)


def with_planned_reloads(api: API, checks: list[Check], served_pem: str, domain: str, now: datetime) -> list[Check]:
    """Put a wait before each remedy that a planned reload makes needless. A restart out of turn can cost a quorum, as in etcd."""
    if not (any(each.needs_reload for each in checks) and (service := _service_in(served_pem, domain))):
        return checks
    advise = _advice(_behind(api, service), now)
    return [
        each.with_remedy(advise(received(each.remedy, each.commands))) if advise and each.needs_reload else each
        for each in checks
    ]


def _service_in(pem: str, domain: str) -> str:
    """Return the service of a leaf of this trust domain; otherwise nothing."""
    try:
        found = parse_service_uri("".join(uri_sans(read_first(pem))[:1]))
    except ValueError, InvalidConfig, InvalidCSR:
        return ""
    return found.service if found.trust_domain == domain.lower() else ""


def _behind(api: API, service: str) -> list[Straggler] | None:
    """Return the holders of a service that are behind; None if the servers do not tell."""
    try:
        report = api.ask(None, routes.GET_CA_HOLDERS, query={"stale": ""})
    except CallFailed:
        return None
    named = [each for each in report["Holders"] if each.get("IsBehind", True)]
    own = [each for each in named if each["Service"] == service]
    return own if own or len(named) >= report["HoldersBehind"] else None  # the list has a limit


def _advice(behind: Sequence[Straggler] | None, now: datetime) -> Callable[[Remedy], Remedy] | None:
    """Return the function that completes a repair; None if no reload is planned."""
    if behind is None:
        return lambda repair: _MAY_BE_PLANNED.otherwise(repair, "if it has neither, or that time has passed")
    if planned := [each for each in behind if _seconds_left(each, now) > 0]:
        seconds = max(_seconds_left(each, now) for each in planned)
        first = wait(seconds, until=f"the planned reload of {titles(planned)} is done")
    elif moving := [each for each in behind if each.get("Reason") in _UNDER_WAY]:
        first = run("holders -wait", to=f"wait for the reload of {titles(moving)}")
    else:
        return None
    return lambda repair: first.otherwise(repair, "if that takes too long or this address is another replica")


def _seconds_left(holder: Straggler, now: datetime) -> float:
    due_at = holder.get("DueAt")
    return (datetime.fromisoformat(due_at) - now).total_seconds() + COMMAND_TIMEOUT if due_at else 0
