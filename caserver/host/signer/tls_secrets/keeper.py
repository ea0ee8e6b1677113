"""Keeps the Secrets in turn with the other signers. Only one signer orders leaves, so none replaces the keys of another."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import structlog

from caserver.client.client import ClientError
from caserver.common.awaiting import first
from caserver.common.telemetry.metrics import SECRET_EXPIRY, SECRET_PROBLEM, Reading
from caserver.host.signer.api import KubernetesError
from caserver.host.signer.part import Dependencies, Part
from caserver.host.signer.tls_secrets import lease
from caserver.host.signer.tls_secrets.tenure import Tenure
from caserver.host.workload.check import Prober
from caserver.pki.effect_report import lasting_name

SECRETS_LEVEL = 5  # older servers refuse the name of this holder, and would not wait for kubelets

_log = structlog.get_logger("caserver.signer")


class Keeper:
    """A ``Duty`` that one signer does, while the others wait for the Lease."""

    def __init__(self, dependencies: Dependencies, probe: Callable[[tuple[str, int]], Prober]) -> None:
        self._dependencies = dependencies
        self._probe = probe
        self._part = Part(dependencies, "secrets", "keep the Secrets")
        self._lease = lease.Lease(dependencies)
        self._tenure: Tenure | None = None
        self._has_asked = False  # the servers and Kubernetes have both answered

    async def run(self) -> None:
        """Work until cancelled."""
        await self._part.repeat(self._round)

    async def leave(self) -> None:
        """Release the Lease."""
        await self._lease.release()

    def is_ready(self) -> bool:
        """Return whether this signer keeps the Secrets, or could take over. One Secret that fails must not stop a rollout."""
        return self._tenure.has_answer if self._tenure else self._has_asked and not self._part.problem

    @property
    def problems(self) -> dict[str, str]:
        """The problem of the election, or of the first Secret that has one."""
        tenure = self._tenure
        of_secrets = (tenure.problem(writer.block) for writer in tenure.writers.values()) if tenure else ()
        return {self._part.name: self._part.problem or next(filter(None, of_secrets), "")}

    def readings(self) -> Iterator[Reading]:
        """Yield the metrics."""
        if (tenure := self._tenure) is None:
            return
        now = self._dependencies.clock.now().timestamp()
        for title, writer in tenure.writers.items():
            left = writer.latest.given.leaf.not_after - now if writer.latest else 0
            yield Reading(SECRET_EXPIRY, max(0, int(left)), {"secret": title})
            yield Reading(SECRET_PROBLEM, bool(tenure.problem(writer.block)), {"secret": title})

    async def _round(self) -> None:
        dependencies = self._dependencies
        await self._require_level()
        cluster = await dependencies.kubernetes.uid(dependencies.settings.endpoint.namespace)
        while not await self._take_lease():
            self._works()
            await dependencies.clock.sleep(lease.EVERY)
        self._works()
        self._tenure = Tenure(dependencies, self._lease, lasting_name(cluster, lease.NAME), self._probe)
        _log.info("this signer keeps the Secrets", secrets=len(dependencies.settings.secrets))
        try:
            await first(self._lease.keep(self._part), self._tenure.run())
        finally:
            self._tenure = None
        raise KubernetesError("this signer has lost the Lease")

    async def _take_lease(self) -> bool:
        if not await self._lease.is_free():
            return False
        await self._require_level()
        return await self._lease.take()

    def _works(self) -> None:
        self._has_asked = True
        self._part.works()

    async def _require_level(self) -> None:
        """Raise ClientError unless the servers answer, and know Secrets. A signer without them must not take the Lease."""
        dependencies = self._dependencies
        level = (await dependencies.workers.run(dependencies.servers.roots)).headers.get("X-Caserver-Level", "")
        if not level.isdecimal() or int(level) < SECRETS_LEVEL:
            raise ClientError(
                f"Secrets need cluster level {SECRETS_LEVEL}", "upgrade the servers; see `caserver help upgrading`"
            )
