"""SPIFFE IDs in place of the names of services. Only the servers can tell whether an ID is one of theirs."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from functools import cache

from caserver.cli.calls import routes
from caserver.cli.calls.api import API, API_FLAGS
from caserver.cli.frame.failures import Action, ActionFailed
from caserver.cli.frame.flags import Command, Kind, Parsed
from caserver.common.text.values import is_spiffe_id
from caserver.errors import InvalidRequest

_CHECK = Action("check the SPIFFE ID")


def with_names(command: Command, parsed: Parsed, environ: Mapping[str, str]) -> Parsed:
    """Replace each SPIFFE ID of a service by its name; CommandFailed for an ID that this cluster does not issue.

    A command without the flags of the API keeps its IDs. It passes them to the workload agent, which checks them.
    """
    flags = [flag for _, group in command.flags for flag in group]
    if not all(each in flags for each in API_FLAGS):
        return parsed

    @cache
    def cluster() -> tuple[str, str]:
        # Without the token, whose file may be a pipe that can be read only once.
        answer = API(parsed, environ, with_token=False).send(_CHECK, routes.GET_CA_ROOTS)
        if not (datacenter := answer.headers.get("X-Caserver-Datacenter")):
            raise ActionFailed(_CHECK, "this server does not name its datacenter; give the name of the service")
        return routes.GET_CA_ROOTS.decode(answer)["TrustDomain"], datacenter

    def name(kind: Kind | None, text: str) -> str:
        if kind not in (Kind.SERVICE, Kind.IDENTITY) or not is_spiffe_id(text):
            return text
        from caserver.pki.spiffe import named_service, service_in  # noqa: PLC0415 - few commands need it

        try:
            datacenter = named_service(text).datacenter
            return service_in(text, *cluster()) + (f":{datacenter}" if kind is Kind.IDENTITY else "")
        except InvalidRequest as exc:
            raise ActionFailed(_CHECK, exc.detail) from None

    given = dict(parsed.given)
    for flag in flags:
        if isinstance(value := given.get(flag.name), str):
            given[flag.name] = name(flag.kind, value)
        elif isinstance(value, list):
            given[flag.name] = [name(flag.kind, each) for each in value]
    return replace(parsed, given=given, arguments=[name(command.arguments, each) for each in parsed.arguments])
