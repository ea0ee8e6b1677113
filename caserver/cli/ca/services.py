"""``caserver services deny`` and ``allow``: which services get leaves."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Never

from caserver.cli.calls import routes
from caserver.cli.calls.api import API, api_flags
from caserver.cli.calls.endpoint import Endpoint
from caserver.cli.frame.failures import Action
from caserver.cli.frame.flags import DRY_RUN, Command, Kind, Parsed, UsageError
from caserver.cli.printers.output import format_flag
from caserver.cli.printers.results import show_data

if TYPE_CHECKING:
    from caserver.common.answers.denials import Denial


def _deny(parsed: Parsed, environ: Mapping[str, str]) -> None:
    denial = _changed(parsed, environ, "services deny", routes.PUT_CA_DENY)
    show_data(parsed, denial, lambda found: _denied(found, planned=parsed.switch(DRY_RUN.name)))


def _allow(parsed: Parsed, environ: Mapping[str, str]) -> None:
    verb = "would get" if parsed.switch(DRY_RUN.name) else "gets"
    denial = _changed(parsed, environ, "services allow", routes.PUT_CA_ALLOW)
    show_data(parsed, denial, lambda found: f"{found['Service']} {verb} new leaves again.")


def _changed(parsed: Parsed, environ: Mapping[str, str], command: str, route: Endpoint[Denial, Never]) -> Denial:
    if len(parsed.arguments) != 1:
        raise UsageError(f"name one service: caserver {command} <service>")
    query = {"service": parsed.arguments[0]} | ({"plan": "true"} if parsed.switch(DRY_RUN.name) else {})
    return API(parsed, environ).ask(Action("change the service"), route, query=query)


def _denied(document: Denial, *, planned: bool) -> str:
    count, expires = document["Leaves"], document["LastLeafExpiresAt"]
    text = f"{document['Service']} {'would get' if planned else 'gets'} no new leaf.\n"
    if not count:
        return f"{text}It has no live leaf. If you expected one, check the name.\n"
    if count == 1:
        return f"{text}Its last leaf stays valid until {expires}.\n"
    return f"{text}{count} leaves stay valid until they expire, the last one at {expires}.\n"


COMMANDS = (
    Command(
        words="services deny",
        usage="[options] <service>",
        arguments=Kind.SERVICE,
        description="Stop issuing certificates to a service. Every server deletes the keys of the service from its cache. Leaves that "
        "the service has stay valid until they expire.",
        example="caserver services deny old-web",
        flags=api_flags(DRY_RUN, format_flag("text", "json")),
        run=_deny,
    ),
    Command(
        words="services allow",
        usage="[options] <service>",
        arguments=Kind.SERVICE,
        description="Issue certificates to a denied service again.",
        example="caserver services allow old-web",
        flags=api_flags(DRY_RUN, format_flag("text", "json")),
        run=_allow,
    ),
)
