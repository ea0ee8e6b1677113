"""Keeps the Secrets in turn with the other signers. Only one signer orders leaves, so none replaces the keys of another."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from http import HTTPStatus

import structlog

from caserver.client.client import Answer, ClientError, UnexpectedResponse
from caserver.client.leaf import Identities
from caserver.client.model.answer import read_roots
from caserver.client.model.clocks import Now
from caserver.client.model.step import begin, check
from caserver.common.awaiting import first
from caserver.common.telemetry.metrics import SECRET_EXPIRY, SECRET_PROBLEM, Reading
from caserver.host.signer.api import KubernetesError
from caserver.host.signer.part import Dependencies, Part, signer_servers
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
        self._token_part = Part(dependencies, "secrets", "use the token")
        self._has_token = False
        self._servers = signer_servers(dependencies.settings.access, dependencies.servers.runtime)
        self._servers.check = self._check

    async def run(self) -> None:
        """Work until cancelled."""
        try:
            await first(self._part.repeat(self._round), self._token_part.repeat(self._try_token))
        finally:
            self._servers.close()

    async def leave(self) -> None:
        """Release the Lease."""
        await self._lease.release()

    def is_ready(self) -> bool:
        """Return whether this signer keeps the Secrets, or could take over. One Secret that fails must not stop a rollout."""
        can_work = (self._tenure.has_answer if self._tenure else self._has_asked) and not self._part.problem
        return can_work and self._has_token

    @property
    def problems(self) -> dict[str, str]:
        """The problem of the election, or of the first Secret that has one."""
        tenure = self._tenure
        of_secrets = (tenure.problem(writer.block) for writer in tenure.writers.values()) if tenure else ()
        return {self._part.name: self._part.problem or self._token_part.problem or next(filter(None, of_secrets), "")}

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
        await self._ask_servers()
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
        await self._ask_servers()
        return await self._lease.take()

    def _works(self) -> None:
        self._has_asked = True
        self._part.works()

    async def _ask_servers(self) -> None:
        """Raise ClientError unless a server has usable roots. Otherwise this signer must not take the Lease."""
        await self._dependencies.workers.run(self._servers.roots)

    def _check(self, answer: Answer) -> None:
        """Raise ClientError for a server that cannot serve the Secrets. Any thread calls it."""
        level = answer.headers.get("X-Caserver-Level", "")
        if not level.isdecimal() or int(level) < SECRETS_LEVEL:
            remedy = "upgrade the servers; see `caserver help upgrading`"
            raise ClientError(f"Secrets need cluster level {SECRETS_LEVEL}", remedy)
        clock = self._dependencies.clock
        now = Now(clock.monotonic(), clock.now().timestamp())
        known = begin((), Identities(trust=self._lease.trust), now, wanted=self._dependencies.settings.trust_domain)
        check(known, read_roots(answer), now)

    async def _try_token(self) -> None:
        """Find out once whether the servers know the token, so that a rollout stops at a wrong one."""
        workers = self._dependencies.workers
        try:
            if await workers.run(self._servers.log_in):
                await workers.run(self._servers.call, "GET", "/v1/acl/token/self")
        except UnexpectedResponse as exc:
            if exc.status != HTTPStatus.UNAUTHORIZED:  # ACLs are off
                raise
        self._has_token = True
        self._token_part.works()
        await asyncio.Event().wait()
