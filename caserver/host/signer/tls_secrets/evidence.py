"""Finds out which identity is in effect in the pods of a service's Secrets. The oldest one counts.

A pod counts with what the ``check`` of the workload agent has seen. Otherwise it counts with the last version of the
Secret that is older than ``secret_delay``, and is not verified. That concerns a pod without an endpoint, a closed port, and the
roots of a program that asks for no client certificate.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from math import inf

import structlog
from msgspec import Struct
from msgspec.structs import replace

from caserver.client.effect import Chain, Effect, History, Roots, first_of, is_failure
from caserver.common.environment import Workers
from caserver.host.signer.part import Dependencies, Part
from caserver.host.signer.tls_secrets.consumers import Consumer
from caserver.host.signer.tls_secrets.mirror import STALE_AFTER
from caserver.host.signer.tls_secrets.writer import Writer
from caserver.host.workload.check import Check, Prober
from caserver.host.workload.given import Given
from caserver.host.workload.settings import Workload
from caserver.pki.effect_report import Obstacle, SlowestSecret
from caserver.pki.post_quantum.trial import Trial, Verdict

_PRECISION = 1.0  # seconds; of the times of Kubernetes
_ARRIVAL = 5.0  # seconds after a write from which a new pod starts with that version

_Key = tuple[str, tuple[str, int]]  # UID and address; a later pod may get the same address


class Use(Struct, frozen=True):
    """What one consumer has, or what the Secret itself has. None is unknown."""

    place: SlowestSecret
    chains: tuple[Chain | None, ...] = ()
    bundles: tuple[Roots | None, ...] = ()
    obstacle: Obstacle | None = None
    due_at: float | None = None  # monotonic; of ``Obstacle.LOADING``
    is_pending: bool = False  # a result will come in a moment
    confirmed: bool = False
    verified: bool = False
    rules_out_former: bool = False
    port_closed: bool = False


class Checks:
    """The checks of the pods of one Secret."""

    def __init__(
        self,
        dependencies: Dependencies,
        writer: Writer,
        *,
        probe: Callable[[tuple[str, int]], Prober],
        on_change: Callable[[], object],
        workers: Workers,
    ) -> None:
        self._probe = probe
        self._on_change = on_change
        self._dependencies = dependencies
        self._clock = dependencies.clock
        self._workers = workers
        self._consumers: Sequence[Consumer] = ()
        self._running: dict[_Key, tuple[Check, asyncio.Task[None]]] = {}
        self.writer = writer

    def follow(self, consumers: Sequence[Consumer]) -> None:
        """Run one check for each endpoint, and tell it the latest version of the Secret."""
        self._consumers = consumers
        latest = self.writer.latest
        wanted = {(consumer.uid, consumer.address): consumer for consumer in consumers if consumer.address}
        for key in [key for key in self._running if key not in wanted]:
            self._running.pop(key)[1].cancel()
        if latest is None:
            return
        for key, consumer in wanted.items():
            if key not in self._running:
                self._running[key] = self._start(consumer, key[1])
            self._running[key][0].expect(latest.given, is_loading=False, due_at=latest.due_at)

    def uses(self, *, is_unreadable: bool, has_unknown_pods: bool) -> Iterator[Use]:
        """Yield the state of each consumer, and any problem of the Secret itself."""
        writer = self.writer
        place = SlowestSecret(writer.block.title)
        is_late = self._clock.monotonic() >= writer.differs_since + STALE_AFTER
        if is_unreadable or writer.is_contested or (is_late and writer.part.problem):
            yield Use(place, (None,), (None,), Obstacle.WRITE_FAILED)
        elif writer.differs_since < inf:
            yield Use(place, obstacle=Obstacle.LOADING if is_late else None, is_pending=not is_late)
        if has_unknown_pods:
            yield Use(place, (None,), (None,), Obstacle.CHECK_FAILED)
        yield from map(self._use, self._consumers)

    def verdicts(self, trial: Trial) -> Iterator[Verdict]:
        """Yield whether each consumer would accept the chains of a trial. Another thread calls this."""
        latest = self.writer.latest
        for consumer in self._consumers:
            check = self._check_of(consumer)
            yield check.verdict(trial, latest.given.leaf) if check and latest else Verdict.NO_CHECK

    def _start(self, consumer: Consumer, address: tuple[str, int]) -> tuple[Check, asyncio.Task[None]]:
        check = Check(
            Workload(self.writer.block.service, check=address),
            self._probe(address),
            repeat=lambda _command, _chain: None,  # a Secret has no command
            on_change=self._on_change,
            clock=self._clock,
            workers=self._workers,
            files=(),
            former=self.writer.former,
        )
        with structlog.contextvars.bound_contextvars(secret=self.writer.block.title, pod=consumer.pod):
            return check, asyncio.create_task(Part(self._dependencies, "secrets", "check the pod").repeat(check.run))

    def _check_of(self, consumer: Consumer) -> Check | None:
        running = consumer.address and self._running.get((consumer.uid, consumer.address))
        return running[0] if running else None

    def _use(self, consumer: Consumer) -> Use:
        place = SlowestSecret(self.writer.block.title, consumer.pod or None, consumer.workload or None)
        if (latest := self.writer.latest) is None:
            return Use(place, (None,), (None,))
        if consumer.copied_at + _PRECISION < latest.roots_at:  # a renewal does not count: it may have only the roots
            return Use(place, (None,), (None,), Obstacle.NOT_LOADED)
        is_new = consumer.created_at >= latest.written_at + _ARRIVAL
        chain, roots = _content(latest.given if is_new else self.writer.due_version())
        check = self._check_of(consumer)
        if check is None or (is_new and check.is_first_look_due):
            use = Use(place, (chain,), (roots,), port_closed=consumer.lacks_port)
        elif check.has_other_protocol:  # no excuse, because an earlier signer may have had a handshake
            use = Use(place, (None,), (None,), Obstacle.CHECK_FAILED)
        elif check.is_closed:  # that is usual while a pod starts or ends
            use = Use(place, (chain,), (roots,), port_closed=consumer.is_ready)
        else:
            use = _seen(place, check, roots)
        wanted_chain, wanted_roots = _content(latest.given)
        if (
            use.is_pending
            or is_failure(use.obstacle)
            or ({*use.chains}, {*use.bundles}) == ({wanted_chain}, {wanted_roots})
        ):
            return use
        return replace(use, obstacle=Obstacle.LOADING, due_at=latest.due_at)


def _content(given: Given | None) -> tuple[Chain | None, Roots | None]:
    return (given.leaf.chain, frozenset(given.bundle.roots)) if given else (None, None)


def _seen(place: SlowestSecret, check: Check, due_roots: Roots | None) -> Use:
    return Use(
        place,
        chains=(check.chain,),
        bundles=(check.roots,) if check.shows_roots else (check.roots, due_roots),
        obstacle=check.obstacle,
        is_pending=check.is_first_look_due,
        confirmed=check.shows_roots,
        verified=check.is_verified,
        rules_out_former=check.rules_out_former,
    )


def effect_of(uses: Sequence[Use], history: History) -> Effect:
    """Return the report on a service. A newer identity than that of the slowest pod would end a revocation too early."""
    obstacle = first_of(use.obstacle for use in uses)
    has_failed = is_failure(obstacle)
    is_pending = not has_failed and any(use.is_pending for use in uses)
    chains = [chain for use in uses for chain in use.chains]
    roots, path = history.oldest(chains, [bundle for use in uses for bundle in use.bundles])
    slowest = max(
        uses, key=lambda use: (use.obstacle == obstacle, use.place.is_abandoned, use.port_closed, not use.verified)
    )
    is_verified = all(use.verified for use in uses) and not obstacle
    return Effect(
        roots,
        path,
        confirmed=all(use.confirmed for use in uses),
        obstacle=None if is_pending else obstacle,
        restart_at=max((use.due_at for use in uses if use.due_at is not None), default=None),
        unchecked=not all(use.rules_out_former for use in uses),
        is_pending=is_pending,
        verified=is_verified and bool(roots),
        port_closed=slowest.port_closed and not has_failed,
        secret=SlowestSecret(slowest.place.name) if is_verified else slowest.place,
    )
