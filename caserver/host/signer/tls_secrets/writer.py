"""Keeps one Secret equal to its identity, and knows when its pods should have each version."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from http import HTTPStatus
from math import inf

import structlog
from msgspec import Struct

from caserver.client.model.trust import Stamp
from caserver.common.text.times import format_time
from caserver.host.signer.api import KubernetesError, decoded
from caserver.host.signer.part import Dependencies, Part
from caserver.host.signer.secret_blocks import SecretBlock
from caserver.host.signer.tls_secrets import content
from caserver.host.signer.tls_secrets.lease import Lease
from caserver.host.signer.tls_secrets.objects import SecretObject
from caserver.host.workload.given import Given

_PAUSE = 1.0  # seconds between two writes, in case another program changes the Secret back
_RETRY_WITHIN = 30.0  # seconds; a thousand Secrets may fail at once

_log = structlog.get_logger("caserver.signer")


class Version(Struct, frozen=True):
    """An identity that the Secret has had."""

    given: Given
    written_at: float  # epoch seconds of Kubernetes
    roots_at: float  # as in ``Mark``
    due_at: float  # monotonic; by then, running pods should have it
    repairs: int = 0  # in a row, each before the former one was due


class Writer:
    """Writes one Secret whenever it differs from ``wanted``."""

    def __init__(
        self,
        dependencies: Dependencies,
        block: SecretBlock,
        lease: Lease,
        writes: asyncio.Semaphore,
        on_change: Callable[[], object],
    ) -> None:
        """All writers share ``writes``."""
        self._dependencies = dependencies
        self._clock = dependencies.clock
        self._signer = dependencies.settings.endpoint.namespace
        self._lease = lease
        self._writes = writes
        self._on_change = on_change
        self._list_path = f"/api/v1/namespaces/{block.namespace}/secrets"
        self._stored: SecretObject | None = None
        self._must_read = False  # the last write has failed, so the Secret may be different
        self._is_edited = False  # it has had other files since the latest version, and kubelets may have fetched them
        self._changed = asyncio.Event()
        self._versions: list[Version] = []  # the oldest first
        self.block = block
        self.part = Part(dependencies, "secrets", "write the Secret", retry_within=_RETRY_WITHIN, secret=block.title)
        self.wanted: Given | None = None
        self.stamp = Stamp()  # of the leaf
        self.former: list[Given] = []  # for the check
        self.created_at = inf  # epoch seconds of Kubernetes; the first creation that this signer has seen
        self.differs_since = inf  # monotonic; since when the Secret lacks ``wanted``

    @property
    def latest(self) -> Version | None:
        """The last identity that the signer has written, or has found in the Secret at its start."""
        return self._versions[-1] if self._versions else None

    @property
    def is_contested(self) -> bool:
        """Whether another program keeps changing the Secret, so that its delay never ends."""
        return self.latest is not None and self.latest.repairs > 1 and self.latest.due_at > self._clock.monotonic()

    def due_version(self) -> Given | None:
        """Return the identity that each running pod should have by now; None if that is unknown."""
        now = self._clock.monotonic()
        over = (version.given for version in reversed(self._versions) if version.due_at <= now)
        return None if self._is_edited else next(over, None)

    def next_due_at(self) -> float:
        """Return the monotonic time at which ``due_version`` changes."""
        now = self._clock.monotonic()
        return min((version.due_at for version in self._versions if version.due_at > now), default=inf)

    def want(self, given: Given, stamp: Stamp) -> None:
        """Take the identity that the Secret should have."""
        self.wanted = given
        self.stamp = stamp
        self._compare()

    def see(self, stored: SecretObject | None) -> None:
        """Take the latest form of the Secret."""
        self._stored = stored
        if stored is not None and (created := stored.metadata.creation_timestamp):
            self.created_at = min(self.created_at, created.timestamp())
        if stored is not None and not (self.wanted and _contains(stored, self.wanted)):
            if not self._versions and (mark := content.mark_of(stored, self._signer)):
                self._adopt(stored, mark)
            self._is_edited |= not (self.latest and _contains(stored, self.latest.given))
        self._is_edited |= stored is None and self.next_due_at() < inf  # kubelets cannot fetch the latest version
        self._compare()

    async def run(self, is_allowed: asyncio.Event) -> None:
        """Write each change while the namespace is allowed, until cancelled. Otherwise each Secret would log the same error."""
        await self.part.repeat(partial(self._round, is_allowed))

    def _adopt(self, stored: SecretObject, mark: content.Mark) -> None:
        """Continue where another signer has stopped, so that a restart replaces no key."""
        if given := content.read_identity(stored.data, self.block.service):
            self._add_version(given, min(mark.written_at, self._dependencies.kubernetes.transport.time()))
            self.former = content.read_former(stored.data) if self.block.checks else []
            self.stamp = self.stamp if self.wanted else mark.stamp

    def _add_version(self, given: Given, written_at: float) -> None:
        now = self._clock.monotonic()
        left = written_at + self._dependencies.settings.secret_delay - self._dependencies.kubernetes.transport.time()
        over = [version for version in self._versions if version.due_at <= now]
        pending = self._versions[len(over) :]
        mark = self._stored and content.mark_of(self._stored, self._signer)
        roots_at = min(mark.roots_at, written_at) if mark else written_at
        repairs = pending[-1].repairs + 1 if self._is_edited and pending else 0
        kept = [] if self._is_edited else [*over[-1:], *pending]
        self._versions = [*kept, Version(given, written_at, roots_at, now + left, repairs)]
        self._is_edited = False

    def _compare(self) -> None:
        """Order a write, or note a new version. Only the Secret shows that a write has worked: the answer may be lost."""
        if self.wanted is not None and not self._has(self.wanted):
            self.differs_since = min(self.differs_since, self._clock.monotonic())
            self._changed.set()
        elif self.wanted is not None:
            self.differs_since = inf
            self.part.works()
            if self._is_edited or self.latest is None or self.latest.given != self.wanted:
                self.former = self._former_beside(self.wanted)
                self._add_version(self.wanted, self._dependencies.kubernetes.transport.time())
        self._on_change()

    def _has(self, given: Given) -> bool:
        stored = self._stored
        if stored is None or stored.metadata.labels.get(content.LABEL) != self._signer:
            return False
        return _contains(stored, given) and content.mark_of(stored, self._signer) is not None

    def _former_beside(self, given: Given) -> list[Given]:
        if not (self.block.checks and self.latest):
            return []
        return content.former_beside(given, [*self.former, self.latest.given], self._clock.now().timestamp())

    async def _round(self, is_allowed: asyncio.Event) -> None:
        while self.differs_since == inf:
            self._changed.clear()
            await self._changed.wait()
        await is_allowed.wait()
        try:
            if self._must_read:
                async with self._writes:
                    found = await self._dependencies.kubernetes.find(self._path, SecretObject)
                self.see(found)
            if self.differs_since < inf:
                await self._write(self._stored)
        except KubernetesError as exc:
            self._must_read = True
            if exc.status != HTTPStatus.CONFLICT:
                raise
        await self._clock.sleep(_PAUSE)

    @property
    def _path(self) -> str:
        return f"{self._list_path}/{self.block.name}"

    async def _write(self, stored: SecretObject | None) -> None:
        if stored is not None and content.mark_of(stored, self._signer) is None:
            remedy = "give the block another name, or delete that Secret if nothing needs it"
            raise KubernetesError("a Secret with this name exists, and this signer has not created it", remedy=remedy)
        await self._lease.confirm()
        kubernetes = self._dependencies.kubernetes
        async with self._writes:
            given = self.wanted  # only now: a leaf may have come during the wait, which saves a second write
            if given is None or self.differs_since == inf:
                return
            time = kubernetes.transport.time()
            roots_at = self.latest.roots_at if self.latest and content.is_renewal(self.latest.given, given) else time
            mark = content.Mark(self._signer, self.block.title, self.block.service, time, roots_at, self.stamp)
            document = content.document(self.block, stored, given, self._former_beside(given), mark)
            answer = await kubernetes.write(*(("PATCH", self._path) if stored else ("POST", self._list_path)), document)
        self._must_read = False
        self.see(decoded(answer, SecretObject))
        _log.info("Secret written", secret=self.block.title, valid_until=format_time(given.leaf.not_after))


def _contains(stored: SecretObject, given: Given) -> bool:
    return content.files_of(given).items() <= stored.data.items()
