"""Lets ``doctor`` wait while a new cluster starts. A cluster that has lost its leader is not waited for."""

from __future__ import annotations

import io
import sys
from collections.abc import Callable
from contextlib import redirect_stderr
from datetime import datetime, timedelta
from typing import NamedTuple

from caserver.cli.ca.notices import health_document, problems_of_server
from caserver.cli.calls import routes
from caserver.cli.calls.api import API, CallFailed
from caserver.cli.frame.failures import Action
from caserver.cli.frame.flags import CommandFailed
from caserver.cli.frame.waiting import STARTING, monotonic, pause
from caserver.cli.printers import progress
from caserver.cli.printers.output import server_now
from caserver.client.failures import ConnectionCode
from caserver.client.refusals import is_unknown_token

_POLL = 0.25  # seconds
_NEW_ROOT = timedelta(minutes=5, seconds=30)  # since its NotBefore, which is five minutes before it was generated


class _Stage(NamedTuple):
    event: str
    seconds: int  # longest wait


# A server that is starting cannot be told from a stopped one, nor a new token from a wrong one. So these waits are short.
_LISTENER = _Stage("a server to accept connections", 5)
_ELECTION = _Stage("the new cluster to elect its first leader", 30)
_TOKEN = _Stage("the new cluster to accept its token", 3)


def wait_for_first_election(
    api: API, pause: Callable[[float], None] = pause, clock: Callable[[], float] = monotonic
) -> None:
    """Return when the cluster is not starting, or when the time is over; CommandFailed if no server answers."""
    waited: dict[_Stage, float] = {}
    looked_at = clock()
    with progress.shown_on(sys.stderr):
        while True:
            failure = None
            with redirect_stderr(io.StringIO()) as warnings:  # of servers that fail; only the last look counts
                try:
                    stage = _stage(api, is_new=_ELECTION in waited)
                except CallFailed as exc:
                    stage = _LISTENER if exc.cause.code is ConnectionCode.REFUSED else None
                    failure = exc
            if stage is None:
                break
            before, looked_at = looked_at, clock()  # a look takes long if another listed server is silent
            waited[stage] = waited.get(stage, 0) + looked_at - before
            if waited[stage] >= stage.seconds:
                break
            progress.update(f"Waiting up to {stage.seconds} s for {stage.event}.")
            pause(_POLL)
    sys.stderr.write(warnings.getvalue())
    if failure:
        raise failure


def _stage(api: API, *, is_new: bool) -> _Stage | None:
    """Return what a starting cluster waits for. ``is_new``: an earlier look has seen it before its first election."""
    answer = api.send(Action("read the trust bundle"), routes.GET_CA_ROOTS, query={"stale": ""})
    roots, now = routes.GET_CA_ROOTS.decode(answer)["Roots"], server_now(answer.headers)
    codes = {each["Code"] for each in problems_of_server(api)}
    if "CATrouble" in codes:  # such as a wrong ca_config, which only a person can correct
        return None
    if "NotFounded" in codes or not roots or (is_new and codes & STARTING):
        return _ELECTION
    is_young = now is not None and len(roots) == 1 and now - datetime.fromisoformat(roots[0]["NotBefore"]) < _NEW_ROOT
    return _last_stage(api, is_new=is_new) if (is_new or is_young) and not codes else None


def _last_stage(api: API, *, is_new: bool) -> _Stage | None:
    """Return what a cluster waits for that has just got its leader and its root."""
    try:
        health = health_document(api, routes.GET_OPERATOR_AUTOPILOT_HEALTH)
        is_silent = is_new and health_document(api, routes.GET_CA_FORECAST)["UncheckedServers"]
    except CommandFailed as exc:
        return _TOKEN if is_unknown_token(exc.__cause__) else None
    is_joining = is_new and not all(each["Healthy"] and each["Voter"] for each in health["Servers"])
    return _ELECTION if is_joining or is_silent else None
