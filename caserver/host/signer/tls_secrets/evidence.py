"""Finds out which identity is in effect in the pods of a service's Secrets. The oldest one counts.

A pod counts with what the ``check`` of the workload agent has seen. Otherwise it counts with the last version of the
Secret that is older than ``secret_delay``, and is not verified. That concerns a pod without an endpoint, a closed port, and the
roots of a program that asks for no client certificate. Time does not help a pod with an old copy: only a check that
verifies its roots gets past that.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from math import inf

import structlog
from msgspec.structs import replace

from caserver.client.effect import (
    Chain,
    Doubt,
    Effect,
    History,
    Proof,
    Roots,
    Strength,
    Use,
    effect_of,
    is_failure,
)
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


class SecretUse(Use, frozen=True, kw_only=True):
    """The identity of one pod, or a problem of the Secret itself."""

    place: SlowestSecret
    due_at: float | None = None  # monotonic; of ``Obstacle.LOADING``
    is_pending: bool = False  # a result will come in a moment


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

    def uses(self, *, is_unreadable: bool, has_unknown_pods: bool) -> Iterator[SecretUse]:
        """Yield the state of each consumer, and any problem of the Secret itself."""
        writer = self.writer
        place = SlowestSecret(writer.block.title)
        is_late = self._clock.monotonic() >= writer.differs_since + STALE_AFTER
        if is_unreadable or writer.is_contested or (is_late and writer.part.problem):
            yield _unknown(place, Obstacle.WRITE_FAILED)
        elif writer.differs_since < inf:
            yield SecretUse(place=place, obstacle=Obstacle.LOADING if is_late else None, is_pending=not is_late)
        if has_unknown_pods:
            yield _unknown(place, Obstacle.CHECK_FAILED)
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

    def _use(self, consumer: Consumer) -> SecretUse:
        """Return the identity of a pod. Time alone never verifies it.

        For example, a pod without ``check`` counts with the new roots after ``secret_delay``, but they are only written.
        A pod that has copied the Secret at its start, before the roots changed, has unknown roots until it is replaced.
        """
        place = SlowestSecret(self.writer.block.title, consumer.pod or None, consumer.workload or None)
        if (latest := self.writer.latest) is None:
            return _unknown(place)
        check = self._check_of(consumer)
        check_decides = check and (check.is_first_look_due or check.proof.strength is Strength.VERIFIED)
        # A renewal does not count: the copy may have only the roots.
        if not check_decides and self._copy_dates_from(consumer, latest.roots_at) + _PRECISION < latest.roots_at:
            return _unknown(place, Obstacle.NOT_LOADED)
        is_new = consumer.created_at >= latest.written_at + _ARRIVAL
        chain, roots = _content(latest.given if is_new else self.writer.due_version())
        if check is None or (is_new and check.is_first_look_due):
            use = _written(place, chain, roots, consumer.doubt)
        elif check.proof.doubt is Doubt.OTHER_PROTOCOL:  # a failure: an earlier signer may have had a handshake
            use = _unknown(place, Obstacle.CHECK_FAILED)
        elif check.proof.doubt is Doubt.PORT_CLOSED:  # that is usual while a pod starts or ends
            use = _written(place, chain, roots, Doubt.PORT_CLOSED if consumer.is_ready else Doubt.UNCHECKED)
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

    def _copy_dates_from(self, consumer: Consumer, roots_at: float) -> float:
        """Return a time whose version of the Secret a copy has at least; infinite without a copy.

        A container that starts again copies from the volume of its pod, which may still lack a change. A pod that has
        waited for the Secret has its first version. But a Secret that is younger than its roots was created again, and a volume
        keeps the files of a deleted Secret.
        """
        lagging = consumer.copied_at - self._dependencies.settings.secret_delay
        first_at = self.writer.created_at if self.writer.created_at <= roots_at + _ARRIVAL else 0.0
        return min(consumer.copied_at, max(lagging, consumer.created_at, first_at))


def _content(given: Given | None) -> tuple[Chain | None, Roots | None]:
    return (given.leaf.chain, frozenset(given.bundle.roots)) if given else (None, None)


def _unknown(place: SlowestSecret, obstacle: Obstacle | None = None) -> SecretUse:
    return SecretUse((None,), (None,), obstacle, place=place)


def _written(place: SlowestSecret, chain: Chain | None, roots: Roots | None, doubt: Doubt) -> SecretUse:
    return SecretUse((chain,), (roots,), proof=Proof(Strength.WRITTEN, doubt), place=place)


def _seen(place: SlowestSecret, check: Check, due_roots: Roots | None) -> SecretUse:
    bundles = (check.roots,) if check.shows_roots else (check.roots, due_roots)
    return SecretUse(
        (check.chain,), bundles, check.obstacle, check.proof, place=place, is_pending=check.is_first_look_due
    )


def effect_of_secrets(uses: Sequence[SecretUse], history: History) -> Effect:
    """Return the report on a service, and name the pod or Secret that decides it.

    For example, a check has verified two pods, and the kubelet has yet to update a third one: the report has the old roots,
    is not verified, and names the third pod. A newer identity would end a revocation too early.
    """
    effect = effect_of(uses, history)
    is_pending = not is_failure(effect.obstacle) and any(use.is_pending for use in uses)
    slowest = max(uses, key=lambda use: (use.obstacle == effect.obstacle, *_urgency(use)))
    # The report names only one pod, so it must not blame that pod for the port of another.
    proof = effect.proof if slowest.proof.doubt < Doubt.UNCHECKED else effect.proof.without_port()
    needs_pod = effect.obstacle or slowest.proof.strength < Strength.VERIFIED
    return replace(
        effect,
        proof=proof.at_most(Strength.DELIVERED) if effect.obstacle else proof,
        obstacle=None if is_pending else effect.obstacle,
        restart_at=max((use.due_at for use in uses if use.due_at is not None), default=None),
        is_pending=is_pending,
        secret=slowest.place if needs_pod else SlowestSecret(slowest.place.name),
    )


def _urgency(use: SecretUse) -> tuple[bool, ...]:
    return use.place.is_abandoned, use.proof.doubt < Doubt.UNCHECKED, use.proof.strength < Strength.VERIFIED
