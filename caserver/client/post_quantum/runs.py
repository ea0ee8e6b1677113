"""Fetch the chains of the open trial, and get a verdict for each service, in background threads."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from http import HTTPStatus

import msgspec

from caserver.client.client import ClientError, UnexpectedResponse
from caserver.client.servers import Servers, is_outage
from caserver.common.backoff import Backoff
from caserver.pki.post_quantum.trial import PATH, Judge, Trial, TrialAnswer, Verdict

THREAD = "caserver trial"
_THREADS_MAX = 8  # a program that refuses nobody costs a second for each handshake
_RETRY = (0.5, 4.0)  # seconds until the first and the last repetition of a request for the chains

_log = logging.getLogger("caserver.client")


def start(
    servers: Servers,
    services: Collection[str],
    judge: Judge,
    done: Callable[[str, Verdict], object],
    is_open: Callable[[], bool],
) -> None:
    """Call ``done`` with the verdict for each service, as long as the trial ``is_open``. Without the chains, there is none."""
    waiting = deque(sorted(services))

    def work(trial: Trial) -> None:
        while is_open() and (service := _next(waiting)) is not None:
            verdict = judge(service, trial)
            _log.info("the trial of %s chains for %s has the result %s", trial.root, service, verdict)
            done(service, verdict)

    def run() -> None:
        if (trial := _fetch(servers, is_open)) is not None:
            for _ in range(min(_THREADS_MAX, len(waiting)) - 1):
                servers.runtime.start_thread(partial(work, trial), THREAD)
            work(trial)

    servers.runtime.start_thread(run, THREAD)


def _next(waiting: deque[str]) -> str | None:
    with suppress(IndexError):
        return waiting.popleft()
    return None


def _fetch(servers: Servers, is_open: Callable[[], bool]) -> Trial | None:
    resting, backoff = servers.runtime.condition(), Backoff(*_RETRY, servers.runtime.entropy)
    while is_open():
        try:
            # As with a report, leaving the server here would also end an order.
            answer = servers.call("GET", PATH, is_awaited=False, may_move=False)
            return msgspec.json.decode(answer.body, type=TrialAnswer).trial
        except (ClientError, ValueError) as exc:
            is_busy = isinstance(exc, UnexpectedResponse) and exc.status == HTTPStatus.TOO_MANY_REQUESTS
            if not (is_busy or (isinstance(exc, ClientError) and is_outage(exc))):
                _log.warning("cannot take part in the trial of ML-DSA chains: %s", exc)
                return None
        with resting:
            resting.wait(backoff.next())
    return None
