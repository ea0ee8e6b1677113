"""``caserver services``: which services have leaves, and under which root."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING, cast

from caserver.cli.calls import routes
from caserver.cli.calls.api import API, api_flags
from caserver.cli.frame.failures import Action
from caserver.cli.frame.flags import Command, Flag, Kind, Parsed
from caserver.cli.frame.own_flags import with_own_flags
from caserver.cli.printers.colour import Colour, paint
from caserver.cli.printers.output import (
    format_flag,
    left,
    server_now,
    show,
    table,
)
from caserver.cli.printers.states import painted
from caserver.common.holder_names import short_name
from caserver.common.text.fields import ROOT_ID_SHOWN
from caserver.health.holder_states import HolderState, state_of

if TYPE_CHECKING:
    from caserver.common.answers.ca_status import Holder, LiveLeaves, ServiceStatus
    from caserver.common.answers.holders import Straggler


def list_services(
    parsed: Parsed, environ: Mapping[str, str], *, as_text: Callable[[LiveLeaves, int, datetime | None], str]
) -> None:
    """Print one page of the list. ``as_text`` also gets its offset, and the time of the server."""
    names = ("search", "root", "expires-within", "offset", "limit")
    query = {name: parsed.text(name) for name in names if parsed.text(name)}
    answer = API(parsed, environ).send(Action("read live leaves"), routes.GET_CA_LEAVES, query=query)
    first = int(parsed.text("offset") or 0)
    leaves = routes.GET_CA_LEAVES.decode(answer)
    show(parsed, leaves, lambda found: as_text(found, first, server_now(answer.headers)))


def _services_text(document: LiveLeaves, first: int, now: datetime | None) -> str:
    """Return one line for each service. Notes follow only if something is missing or wrong."""
    services, problems = document["Leaves"], document.get("Problems", ())
    rows = [["Service", "Leaves", "Root", "Expires in", "State"]]
    for each in services:
        state = _state(each, [problem for problem in problems if problem["Service"] == each["Service"]], now)
        rows.append(
            [each["Service"], str(each["Leaves"]), each["RootID"][:ROOT_ID_SHOWN], left(each["ExpiresAt"], now), state]
        )
    notes = []
    if services and (last := first + len(services)) < document["Matched"]:
        notes.append(
            f"These are {len(services)} of {document['Matched']} services. For the next ones, add -offset={last}"
        )
    if document["Truncated"]:
        notes.append("The list is incomplete: the servers have too many leaves to remember, and forgot the oldest.")
    if document.get("Unknown"):
        notes.append(f"It is unknown who else needs an old root: {document['Unknown']}.")
    if problems:
        notes.append(f"To see what is wrong and what to do, run: {with_own_flags('caserver doctor')}")
    nothing = f"No service matches. Services with a valid leaf: {document['Total']}.\n"
    text = table(rows) if services else nothing if document["Total"] else "No service has a valid leaf.\n"
    return "\n".join([text, *notes])


def _state(service: ServiceStatus, problems: list[Straggler], now: datetime | None) -> str:
    """Return the worst that is known about the holders of a service."""
    failing = [holder for holder in problems if holder["IsFailing"] or holder["Reason"] == "Denied"]
    if total := max(service.get("Failing", 0), len(failing)):
        return _where(HolderState.FAILING, failing, total)
    if at_risk := [holder for holder in problems if holder["IsAtRisk"]]:
        return _where(state_of(at_risk[0]), at_risk, len(at_risk))
    if total := service.get("HoldersBehind"):
        behind = service.get("Behind", [])
        return _where(state_of(cast("Straggler", behind[0])) if behind else HolderState.UPDATING, behind, total)
    if "Failing" not in service or service["HoldersUnknown"]:  # a server of release 0.3.0 gets no reports
        return paint("unknown", Colour.WARNING)
    has_expired = now and datetime.fromisoformat(service["ExpiresAt"]) <= now  # no holder has come for the next leaf
    return painted(HolderState.OFFLINE if has_expired else HolderState.CURRENT)


def _where(state: str, named: Sequence[Holder | Straggler], total: int) -> str:
    if not named:
        return painted(state)
    return f"{painted(state)} on {short_name(named[0]['Holder'])}" + f" and {total - 1} more" * (total > 1)


SERVICES = Command(
    words="services",
    description="List the services that have a valid leaf. The state names a holder (a host or a token) that fails, or "
    "that still needs an old root. Root and expiry are those of the newest leaf of the service. If an older leaf "
    "may still be in use, they are those of the older leaf.",
    example="caserver services -expires-within=2h",
    flags=api_flags(
        Flag("search", "Only services whose name contains this text.", placeholder="text", kind=Kind.TEXT),
        Flag(
            "root",
            "Only services that depend on this root: an ID, its beginning, or `former` for all former roots.",
            placeholder="id",
            kind=Kind.WORD,
        ),
        Flag(
            "expires-within",
            "Only services whose leaf expires within this time.",
            placeholder="duration",
            kind=Kind.DURATION,
        ),
        Flag("offset", "Number of services to skip.", placeholder="number", kind=Kind.NUMBER),
        Flag(
            "limit",
            "Number of services to show. The default is 100, the maximum 1000.",
            placeholder="number",
            kind=Kind.NUMBER,
        ),
        format_flag("table", "json"),
    ),
    run=partial(list_services, as_text=_services_text),
)
COMMANDS = (SERVICES,)
