"""One of the signer's loops, and its latest problem."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

import structlog

from caserver.client.client import Answer, ClientError
from caserver.client.runtime import Runtime
from caserver.client.servers import Servers
from caserver.common.backoff import Backoff
from caserver.common.environment import Clock, Entropy, Workers
from caserver.host.signer.api import Kubernetes, KubernetesError
from caserver.host.signer.settings import Settings
from caserver.host.workload.access import Access, credentials_of, servers_of

_RETRY = (0.5, 5.0)  # seconds until the first and the last repetition of a failed round

_log = structlog.get_logger("caserver.signer")


@dataclass(frozen=True)
class Dependencies:
    """The settings and the surroundings that all loops share."""

    settings: Settings
    kubernetes: Kubernetes
    servers: Servers  # its calls block, so they run in ``workers``
    clock: Clock
    entropy: Entropy
    workers: Workers

    async def cluster(self) -> str:
        """Return the name under which the servers know the pods. A copy of a cluster differs by ``cluster_name``."""
        return f"{await self.kubernetes.uid()}.{self.settings.cluster_name}"


def signer_servers(access: Access, runtime: Runtime) -> Servers:
    """Return the servers, with credentials that log in through them."""

    def send_login(method: str, path: str, *, body: bytes) -> Answer:
        return servers.call(method, path, body=body, anonymous=True)

    servers: Servers = servers_of(access, credentials_of(access, send_login, runtime), runtime=runtime)
    return servers


class Part:
    """Repeats a round of work for ever. No failure ends it."""

    def __init__(
        self, dependencies: Dependencies, name: str, task: str, *, retry_within: float = _RETRY[1], **subject: str
    ) -> None:
        """``task`` continues the words "cannot" in the log, whose lines also get the keys of ``subject``."""
        self.name, self._task = name, task
        self.problem = ""
        self._subject = subject
        self._clock = dependencies.clock
        self._backoff = Backoff(_RETRY[0], retry_within, dependencies.entropy)

    async def repeat(self, work: Callable[[], Awaitable[None]]) -> None:
        """Call ``work`` again and again, after a failure with a backoff."""
        while True:
            try:
                await work()
                continue
            except (ClientError, KubernetesError) as exc:
                self.fails(f"{exc}; {exc.remedy}" if exc.remedy else str(exc))
            except Exception as exc:  # noqa: BLE001 - it is logged
                _log.exception("unexpected error", part=self.name, **self._subject)
                self.fails(repr(exc))
            await self._clock.sleep(self._backoff.next())

    def works(self) -> None:
        """End the problem."""
        self._backoff.reset()
        if self.problem:
            self.problem = ""
            _log.info(f"can {self._task} again", **self._subject)

    def fails(self, problem: str) -> None:
        """Note a problem, and log it if it is new."""
        if problem != self.problem:
            self.problem = problem
            _log.warning(f"cannot {self._task}", error=problem, **self._subject)
