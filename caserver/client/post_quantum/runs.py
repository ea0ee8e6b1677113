"""Fetch the chains of the open trial, and get a verdict for each service, in background threads."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial

import msgspec

from caserver.client.client import ClientError
from caserver.client.servers import Servers, is_outage
from caserver.pki.post_quantum.trial import PATH, Judge, Trial, TrialAnswer, Verdict

THREAD = "caserver trial"
_THREADS_MAX = 8  # a program that refuses nobody costs a second for each handshake
_PAUSES = (0.0, 1.0, 2.0, 4.0)  # seconds before each request for the chains

_log = logging.getLogger("caserver.client")


def start(servers: Servers, services: Collection[str], judge: Judge, done: Callable[[str, Verdict], object]) -> None:
    """Call ``done`` with the verdict for each service. Without the chains, there is none."""
    servers.runtime.start_thread(partial(_run, servers, deque(sorted(services)), judge, done), THREAD)


def _run(servers: Servers, waiting: deque[str], judge: Judge, done: Callable[[str, Verdict], object]) -> None:
    if (trial := _fetch(servers)) is None:
        return

    def work() -> None:
        while (service := _next(waiting)) is not None:
            verdict = judge(service, trial)
            _log.info("the trial of %s chains for %s has the result %s", trial.root, service, verdict)
            done(service, verdict)

    for _ in range(min(_THREADS_MAX, len(waiting)) - 1):
        servers.runtime.start_thread(work, THREAD)
    work()


def _next(waiting: deque[str]) -> str | None:
    with suppress(IndexError):
        return waiting.popleft()
    return None


def _fetch(servers: Servers) -> Trial | None:
    resting, problem = servers.runtime.condition(), ""
    for pause in _PAUSES:
        with resting:
            resting.wait(pause)
        try:
            return msgspec.json.decode(servers.call("GET", PATH, is_awaited=False).body, type=TrialAnswer).trial
        except (ClientError, ValueError) as exc:
            problem = str(exc)
            if not (isinstance(exc, ClientError) and is_outage(exc)):
                break
    _log.info("cannot take part in the trial of ML-DSA chains: %s", problem)
    return None
