"""The signer as a process: its duties, its readiness and its metrics. It stores nothing outside of Kubernetes."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Protocol

import structlog

from caserver.client.probe import Probe
from caserver.client.runtime import SYSTEM, Runtime
from caserver.common.awaiting import first
from caserver.common.environment import Workers
from caserver.common.net.tls_memory import narrow_all_connections
from caserver.common.telemetry.metrics import (
    SIGNER_PROBLEM,
    Reading,
    prometheus,
)
from caserver.common.workers import DetachedWorkers
from caserver.host.signer.api import Kubernetes, Transport
from caserver.host.signer.https import HTTPS
from caserver.host.signer.part import Dependencies, signer_servers
from caserver.host.signer.pod_certificates import PodCertificates
from caserver.host.signer.settings import Settings
from caserver.host.workload.access import check_tls
from caserver.host.workload.log_setup import configure_logs
from caserver.host.workload.pages import Pages, serve_pages

if TYPE_CHECKING:
    from caserver.host.workload.check import Prober

EXIT_FAILED = 1

_log = structlog.get_logger("caserver.signer")


def run(settings: Settings) -> int:
    """Run until SIGTERM or SIGINT; return 0 then, and 1 after a failure, which is logged."""
    check_tls(settings.access)
    configure_logs(settings)
    narrow_all_connections()  # each namespace has up to four watches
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
        await signer.leave()
    finally:
        if listening:
            listening.close()
        await transport.close()
    _log.info("signer stopped")


class Duty(Protocol):
    """One of the two tasks of a signer: pod certificates, or Secrets."""

    async def run(self) -> None:
        """Work until cancelled."""

    async def leave(self) -> None:
        """Hand the work over to another signer, after ``run`` has ended."""

    def is_ready(self) -> bool:
        """Return whether it has shown that it can work."""

    @property
    def problems(self) -> dict[str, str]:
        """The problem of each loop; empty if it works."""

    def readings(self) -> Iterator[Reading]:
        """Yield its own metrics."""


class Signer:
    """Gives the pods of one cluster their leaves and roots."""

    def __init__(
        self,
        settings: Settings,
        transport: Transport,
        runtime: Runtime,
        workers: Workers,
        probe: Callable[[tuple[str, int]], Prober] = Probe,
    ) -> None:
        self._servers = signer_servers(settings.access, runtime)
        dependencies = Dependencies(
            settings, Kubernetes(transport), self._servers, runtime.clock, runtime.entropy, workers
        )
        self._duties: list[Duty] = [PodCertificates(dependencies)] if settings.serves_pods else []
        if settings.secrets:
            from caserver.host.signer.tls_secrets.keeper import Keeper  # noqa: PLC0415 - pod certificates need none of it

            self._duties.append(Keeper(dependencies, probe))

    async def run(self) -> None:
        """Work until cancelled."""
        try:
            await first(*(duty.run() for duty in self._duties))
        finally:
            self._servers.close()

    async def leave(self) -> None:
        """Let another signer take over at once, after ``run`` has ended."""
        for duty in self._duties:
            await duty.leave()

    def is_ready(self) -> bool:
        """Whether each duty is ready."""
        return all(duty.is_ready() for duty in self._duties)

    @property
    def problems(self) -> dict[str, str]:
        """The problem of each loop; empty if it works."""
        return {name: problem for duty in self._duties for name, problem in duty.problems.items()}

    def readings(self) -> Iterator[Reading]:
        """Yield the metrics."""
        for duty in self._duties:
            yield from duty.readings()
        yield from (Reading(SIGNER_PROBLEM, bool(problem), {"part": name}) for name, problem in self.problems.items())
