"""The signer as a process: four loops, its readiness and its metrics. It stores nothing outside of Kubernetes."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Iterator

import structlog

from caserver.client.client import Answer
from caserver.client.runtime import SYSTEM, Runtime
from caserver.client.servers import Servers
from caserver.common.awaiting import first
from caserver.common.environment import Workers
from caserver.common.telemetry.metrics import (
    SIGNER_ANSWERS,
    SIGNER_PROBLEM,
    SIGNER_WAITED,
    SIGNER_WAITING,
    Reading,
    prometheus,
)
from caserver.common.workers import DetachedWorkers
from caserver.host.signer.answers import Answers
from caserver.host.signer.api import Kubernetes, Transport
from caserver.host.signer.holders import Holders
from caserver.host.signer.https import HTTPS
from caserver.host.signer.part import Dependencies
from caserver.host.signer.roots import Roots
from caserver.host.signer.settings import Settings
from caserver.host.signer.watch import Watch
from caserver.host.workload.access import check_tls, credentials_of, servers_of
from caserver.host.workload.log_setup import configure_logs
from caserver.host.workload.pages import Pages, serve_pages

EXIT_FAILED = 1

_log = structlog.get_logger("caserver.signer")


def run(settings: Settings) -> int:
    """Run until SIGTERM or SIGINT; return 0 then, and 1 after a failure, which is logged."""
    check_tls(settings.access)
    configure_logs(settings)
    for warning in settings.warnings:
        _log.warning(warning)
    try:
        asyncio.run(_serve(settings))
    except OSError as exc:
        _log.error("the signer cannot run", error=str(exc))
        return EXIT_FAILED
    return 0


async def _serve(settings: Settings) -> None:
    stopping, transport = asyncio.Event(), HTTPS(settings.endpoint, SYSTEM.clock)
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stopping.set)
    signer, listening = Signer(settings, transport, SYSTEM, DetachedWorkers()), None
    pages: Pages = {
        "/metrics": lambda: prometheus(signer.readings()),
        "/ready": lambda: "ready\n" if signer.is_ready() else None,
    }
    try:
        listening = settings.metrics and await serve_pages(settings.metrics, pages)
        _log.info("signer started", signer_name=settings.signer_name, servers=", ".join(settings.access.servers))
        await first(stopping.wait(), signer.run())
    finally:
        if listening:
            listening.close()
        await transport.close()
    _log.info("signer stopped")


class Signer:
    """Gives the pods of one cluster their leaves and roots."""

    def __init__(self, settings: Settings, transport: Transport, runtime: Runtime, workers: Workers) -> None:
        access = settings.access
        self._servers: Servers = servers_of(access, credentials_of(access, self._send_login, runtime), runtime=runtime)
        dependencies = Dependencies(
            settings, Kubernetes(transport), self._servers, runtime.clock, runtime.entropy, workers
        )
        self._roots = Roots(dependencies)
        self._holders = Holders(dependencies, self._roots)
        self._watch = Watch(dependencies, self._holders.delivered)
        self._answers = Answers(dependencies, self._watch, self._roots)
        self._loops = self._watch, self._roots, self._answers, self._holders

    async def run(self) -> None:
        """Work until cancelled."""
        try:
            await first(*(each.run() for each in self._loops))
        finally:
            self._servers.close()

    def is_ready(self) -> bool:
        """Whether the watch works, and the roots were published."""
        return self._watch.is_open and self._roots.confirmed.is_set()

    @property
    def problems(self) -> dict[str, str]:
        """The problem of each loop; empty if it works."""
        return {each.part.name: each.part.problem for each in self._loops}

    def readings(self) -> Iterator[Reading]:
        """Yield the metrics."""
        waiting = self._watch.waiting.values()
        yield Reading(SIGNER_WAITING, len(waiting))
        yield Reading(SIGNER_WAITED, max([0, *(int(self._answers.age(each)) for each in waiting)]))
        yield from (Reading(SIGNER_ANSWERS, count, {"result": name}) for name, count in self._answers.results.items())
        yield from (Reading(SIGNER_PROBLEM, bool(problem), {"part": name}) for name, problem in self.problems.items())

    def _send_login(self, method: str, path: str, *, body: bytes) -> Answer:
        return self._servers.call(method, path, body=body, anonymous=True)
