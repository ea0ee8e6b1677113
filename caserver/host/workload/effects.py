"""Find out which identity is in effect for each service, from everything that passes it on.

Files count when their command has succeeded, a stream when its client has taken the message, and ``check`` with what it has
seen. Of several, the oldest leaf and the oldest roots are in effect. A socket without a client has the newest ones,
unless a client from before the restart of the agent has yet to return.

Commands and messages of the Workload API only deliver an identity. A check or Envoy's acknowledgement verifies it.

A service with ``exec_roots`` but without ``exec`` confirms only its roots; a later leaf counts as written. After a restart of
the agent with a pending command, leaf and roots are unknown until the command has succeeded. ``-once`` reports its files as
written.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from math import inf
from pathlib import Path
from typing import TYPE_CHECKING

from caserver.client.effect import Chain, Effect, History, Roots, first_of, is_failure
from caserver.client.leaf import Identities
from caserver.common.awaiting import wait_at_most
from caserver.common.environment import Clock, Workers
from caserver.common.holder_times import PAUSE
from caserver.host.workload.commands import Commands, Progress
from caserver.host.workload.delivery import Delivery
from caserver.host.workload.given import Given, given_files
from caserver.host.workload.settings import Workload
from caserver.host.workload.sockets import Sockets
from caserver.host.workload.streams import Stream
from caserver.pki.effect_report import Obstacle
from caserver.pki.post_quantum.trial import Trial, Verdict

if TYPE_CHECKING:
    from caserver.host.workload.check import Check, Prober

SLOW = 2.0  # seconds from which a running command or an unanswered secret is reported
_LATE = 12.0  # the same for any other delay; the pause between commands and the grace of ``check`` are shorter
_AWAITED = 30.0  # seconds for which a slow change is still expected to end soon


@dataclass(slots=True)
class _Uses:
    """The chains and roots that the consumers of one service have; None where they are unknown."""

    chains: list[Chain | None] = field(default_factory=list)
    bundles: list[Roots | None] = field(default_factory=list)
    obstacles: list[Obstacle | None] = field(default_factory=list)
    confirmed: bool = True
    unchecked: bool = False
    port_closed: bool = False
    other_protocol: bool = False


def _is_loading(history: History, uses: _Uses, progress: Progress | None) -> bool:
    """Return whether the service has an identity that a command or a consumer has not taken yet."""
    if not history.chain:
        return False
    return bool(progress) or {*uses.chains} != {history.chain} or {*uses.bundles} != {history.roots}


class Effects:
    """Derives the effects after each change, and passes them on."""

    def __init__(
        self,
        delivery: Delivery,
        commands: Commands,
        sockets: Sockets,
        changed: asyncio.Event,
        *,
        probe: Callable[[tuple[str, int]], Prober],
        clock: Clock,
        workers: Workers,
    ) -> None:
        """The three parts set ``changed``."""
        self._delivery, self._commands, self._sockets, self._changed = delivery, commands, sockets, changed
        self._probe, self._clock, self._workers = probe, clock, workers
        self.state_file: Path | None = None  # the owner sets it together with the workloads of the delivery
        self._checks_state_file: Path | None = None
        self._identities = Identities()
        self._histories: dict[str, History] = {}
        self._checks: dict[Workload, tuple[Check, asyncio.Task[None]]] = {}
        self._pending: dict[str, float] = {}  # monotonic; since when a service lacks the newest identity
        self._unanswered: dict[Stream, float] = {}  # the same for a stream that waits for its client
        self._look_at = inf  # monotonic; when time alone changes an effect
        self._effects: Mapping[str, Effect] = {}

    def note(self, identities: Identities) -> None:
        """Take the newest identities, before any consumer gets them."""
        self._identities = identities
        self._histories = {
            name: self._histories.get(name) or History() for name in (each.service for each in self._delivery.workloads)
        }
        for name, leaf in identities.leaves.items():
            if identities.bundle is not None and name in self._histories:
                self._histories[name].add(leaf, identities.bundle)
        self._changed.set()

    def has_failed(self, service: str) -> bool:
        """Return whether something on this host keeps the newest identity from a service, or its checked port is closed."""
        effect = self._effects.get(service, Effect())
        return is_failure(effect.obstacle) or effect.port_closed

    def verdict(self, service: str, trial: Trial) -> Verdict:
        """Return whether the program of a service would accept the chains of a trial. Another thread calls this."""
        checks = (check for each, (check, _) in self._checks.copy().items() if each.service == service)
        leaf = self._identities.leaves.get(service)  # not that of the files: the program runs also if they are damaged
        return next((check.verdict(trial, leaf) for check in checks), Verdict.NO_CHECK)

    async def run(self, publish: Callable[[int, Mapping[str, Effect]], object]) -> None:
        """Call ``publish`` with the version of the identities and the effects after each change, until cancelled."""
        try:
            while True:
                self._changed.clear()
                self._keep_checks(self._delivery.workloads)
                publish(self._identities.version, self.derive())
                left, changed = self._look_at - self._clock.monotonic(), self._changed.wait()
                await (changed if left == inf else wait_at_most(self._clock, left, changed))
        finally:
            self._keep_checks(())

    async def look_once(self) -> Mapping[str, Effect]:
        """Return the effects of a single run, after a check of each program that it has told to load its files.

        A program that does not answer may start with the files later.
        """
        try:
            self._keep_checks([each for each in self._delivery.workloads if each.command or each.roots_command])
            self.derive()
            while any(check.is_first_look_due for check, _ in self._checks.values()):
                self._changed.clear()
                await self._changed.wait()
                self.derive()
            self._keep_checks([each for each, (check, _) in self._checks.items() if check.chain is not None])
            return self.derive()
        finally:
            self._keep_checks(())

    def derive(self) -> Mapping[str, Effect]:
        """Return the present effect for each service."""
        now, self._look_at = self._clock.monotonic(), inf
        progress, streams = self._commands.progress(), self._sockets.streams.by_service()
        waiting = (stream for each in streams.values() for stream in each if stream.is_waiting)
        self._unanswered = {each: self._unanswered.get(each, now) for each in waiting}
        self._effects = {
            each.service: self._effect(each, progress.get(each.service), streams.get(each.service, ()), now)
            for each in self._delivery.workloads
        }
        self._pending = {name: since for name, since in self._pending.items() if name in self._effects}
        return self._effects

    def _effect(self, workload: Workload, progress: Progress | None, streams: Sequence[Stream], now: float) -> Effect:
        """Return the oldest identity that any consumer of a service has, and the reason for its delay.

        Reporting a newer identity would let a revocation end while a program still accepts the thief.
        """
        history = self._histories.get(workload.service) or History()
        uses = self._uses(workload, history, progress, streams, now)
        restart_at = progress.restart_at if progress else None
        obstacle = first_of(uses.obstacles) or self._planned_restart(restart_at, now)
        is_pending = False
        if obstacle is None and _is_loading(history, uses, progress):
            since = self._pending.setdefault(workload.service, now)
            if self._has_come(self._reported_from(since, progress, streams), now):
                obstacle = Obstacle.LOADING
            is_pending = not self._has_come(since + _AWAITED, now)
        else:
            self._pending.pop(workload.service, None)
        roots, path = history.oldest(uses.chains, uses.bundles)
        return Effect(
            roots,
            path,
            verified=bool(roots) and not is_failure(obstacle) and self._is_verified(workload, streams),
            confirmed=uses.confirmed,
            unchecked=uses.unchecked,
            port_closed=uses.port_closed and not is_failure(obstacle),
            other_protocol=uses.other_protocol and not is_failure(obstacle),
            obstacle=obstacle,
            restart_at=restart_at if obstacle == Obstacle.RESTART_DUE else None,
            serves_bundle=workload.bundle_endpoint is not None,
            is_pending=is_pending,
            self_reload=workload.self_reload,
        )

    def _uses(
        self, workload: Workload, history: History, progress: Progress | None, streams: Sequence[Stream], now: float
    ) -> _Uses:
        """Gather the identities and obstacles of all consumers of a service: files, checked program, and streams."""
        service, uses = workload.service, _Uses([history.chain], [history.roots])
        if workload.directory is not None:
            self._add_files(uses, workload, progress)
        if workload in self._checks:
            self._add_check(uses, workload, progress)
        for stream in streams:
            uses.chains += stream.chains(service)
            uses.bundles += stream.bundles()
            if stream.is_rejected:
                uses.obstacles.append(Obstacle.SECRET_REJECTED)
        self._add_expected(uses, service, now)
        if self._sockets.has_failed(service):
            uses.obstacles.append(Obstacle.SOCKET_FAILED)
        return uses

    def _is_verified(self, workload: Workload, streams: Sequence[Stream]) -> bool:
        """Return whether every program of a service has shown its roots. A check speaks for files and socket helpers.

        A program that has only been sent its roots may have loaded nothing, and still accept the thief.
        """
        check = self._checks[workload][0] if workload in self._checks else None
        if check is not None and (check.is_verified or check.is_inconclusive):
            return check.is_verified
        if workload.directory is not None or not all(stream.acknowledges for stream in streams):
            return False
        parts = {part for stream in streams for service, part in stream.uses if service == workload.service}
        return parts == {"leaf", "roots"}

    def _planned_restart(self, restart_at: float | None, now: float) -> Obstacle | None:
        """Return the obstacle for a restart that is further away than the usual pause between commands."""
        if restart_at is None or self._has_come(restart_at - PAUSE, now):
            return None
        return Obstacle.RESTART_DUE

    def _reported_from(self, since: float, progress: Progress | None, streams: Sequence[Stream]) -> float:
        """Return when a delay that began at ``since`` becomes an obstacle. A slow command or client is reported sooner."""
        began = [self._unanswered[each] for each in streams if each.is_waiting]
        if progress and progress.busy_since is not None:
            began.append(progress.busy_since)
        return min([since + _LATE, *(each + SLOW for each in began)])

    def _has_come(self, time: float, now: float) -> bool:
        """Return whether a time has come. Otherwise the effects are derived again then."""
        if time > now:
            self._look_at = min(self._look_at, time)
        return time <= now

    def _add_expected(self, uses: _Uses, service: str, now: float) -> None:
        expected = self._sockets.streams.expected()
        if not self._has_come(expected.get((service, "leaf"), now), now):
            uses.chains.append(None)
        if not self._has_come(expected.get((service, "roots"), now), now):
            uses.bundles.append(None)

    def _add_files(self, uses: _Uses, workload: Workload, progress: Progress | None) -> None:
        written, loaded = self._delivery.written(workload), self._delivery.loaded(workload)
        # Without ``exec``, a program reads a new leaf by itself, if at all. Only a restart proves that it has.
        uses.chains.append(loaded.chain if workload.command else written.chain)
        has_command = bool(workload.command or workload.roots_command)
        uses.bundles.append(loaded.roots if has_command else written.roots)
        check = self._checks[workload][0] if workload in self._checks else None
        has_leaf = check is not None or bool(workload.command) or (has_command and loaded.chain == written.chain)
        uses.confirmed = has_leaf and (has_command or (check is not None and check.shows_roots))
        uses.unchecked = check is None or not check.rules_out_former
        uses.obstacles.append(Obstacle.WRITE_FAILED if self._delivery.held(workload).error else None)
        uses.obstacles.append(Obstacle.COMMAND_FAILED if progress and progress.has_failed else None)

    def _add_check(self, uses: _Uses, workload: Workload, progress: Progress | None) -> None:
        check, held = self._checks[workload][0], self._delivery.held(workload)
        given = Given(held.leaf, held.bundle, held.foreign) if held.leaf and held.bundle else None
        check.expect(given, is_loading=progress is not None)
        uses.chains.append(check.chain)
        uses.bundles.append(check.roots)
        uses.obstacles.append(check.obstacle)
        uses.port_closed = check.is_closed
        uses.other_protocol = check.has_other_protocol
        if check.is_inconclusive:
            uses.confirmed = False
            uses.unchecked = True

    def _keep_checks(self, workloads: Sequence[Workload]) -> None:
        """Run a check for each of these services that wants one. Other settings need another check."""
        wanted = {each: each.check for each in workloads if each.check}
        kept = wanted.keys() if self._checks_state_file == self.state_file else set[Workload]()
        self._checks_state_file, ended = self.state_file, dict[str, "Check"]()
        for each in self._checks.keys() - kept:
            ended[each.service], task = self._checks.pop(each)
            task.cancel()
        for each, address in wanted.items():
            if each not in self._checks:
                from caserver.host.workload.check import Check  # noqa: PLC0415 - most agents have none

                check = Check(
                    each,
                    self._probe(address),
                    repeat=partial(self._delivery.repeat, each),
                    on_change=self._changed.set,
                    clock=self._clock,
                    workers=self._workers,
                    files=given_files(each, self.state_file),
                    before=ended.get(each.service),
                )
                self._checks[each] = check, asyncio.create_task(check.run())
