"""Requests about health, whose failure is a result, too."""

from __future__ import annotations

import json
from contextlib import suppress
from typing import TYPE_CHECKING, Never

from caserver.cli.calls import routes
from caserver.cli.frame.failures import Action
from caserver.cli.frame.flags import CommandFailed
from caserver.client import UnexpectedResponse
from caserver.errors import ErrorCode

if TYPE_CHECKING:
    from caserver.cli.calls.api import API
    from caserver.cli.calls.endpoint import Endpoint
    from caserver.common.answers.servers import Degradation


def health_document[AnswerT](api: API, route: Endpoint[AnswerT, Never], **query: str) -> AnswerT:
    """Return the JSON answer, also if its status says that something is wrong."""
    try:
        return api.ask(Action("read {path}", path=route.path), route, query=query)
    except CommandFailed as exc:
        refusal = exc.__cause__
        if isinstance(refusal, UnexpectedResponse) and refusal.code is ErrorCode.UNHEALTHY:
            document: AnswerT = json.loads(refusal.text)
            return document
        raise


def optional[AnswerT](api: API, route: Endpoint[AnswerT, Never], **query: str) -> AnswerT | None:
    """Return an answer; None if the server cannot give it."""
    with suppress(CommandFailed):
        return api.ask(None, route, query=query)
    return None


def problems_of_server(api: API) -> list[Degradation]:
    """Return the problems of the server that answers. This needs no token."""
    return health_document(api, routes.GET_STATUS_READY)["Degraded"]


def problems_of_leader(api: API) -> list[str]:
    """Return the problems that the leader knows, such as a key or a provider that does not sign; none if it does not answer."""
    with suppress(CommandFailed):
        health = health_document(api, routes.GET_OPERATOR_AUTOPILOT_HEALTH)
        return [f"{problem['Code']}: {problem['Reason']}" for problem in health.get("Degraded", ())]
    return []
