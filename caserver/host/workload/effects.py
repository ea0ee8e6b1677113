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
from functools import partial
from math import inf
from pathlib import Path
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from caserver.client.effect import Doubt, Effect, History, Proof, Strength, Use, effect_of, first_of, is_failure
from caserver.client.leaf import Identities
from caserver.common.awaiting import wait_at_most
from caserver.common.environment import Clock, Workers
from caserver.common.holder_times import PAUSE
from caserver.host.workload.commands import Command, Commands, Progress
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
_PARTS: Final = ("leaf", "roots")


def _is_loading(history: History, uses: Sequence[Use], progress: Progress | None) -> bool:
    """Return whether the service has an identity that a command or a consumer has not taken yet."""
    if not history.chain:
        return False
    chains, bundles = {each for use in uses for each in use.chains}, {each for use in uses for each in use.bundles}
    return bool(progress) or chains != {history.chain} or bundles != {history.roots}


def _use_of_stream(stream: Stream, service: str) -> Use:
    """Return the identity of a client at a socket. Only an acknowledgement verifies it.

    For example, Envoy acknowledges each secret that it has loaded. A client of the Workload API may drop the message.
    """
    return Use(
        tuple(stream.chains(service)),
        tuple(stream.bundles()),
        Obstacle.SECRET_REJECTED if stream.is_rejected else None,
        Proof(Strength.VERIFIED if stream.acknowledges else Strength.DELIVERED),
    )


def _with_check(use: Use, check: Check) -> Use:
    """Add the result of a check, which speaks for the files and for the clients at the socket.

    For example, a helper copies the identity from the socket to nginx: if nginx shows the roots, they are verified.
    If the port of nginx is closed, they are only written, even after a successful reload.
    """
    return Use(
        (*use.chains, check.chain),
        (*use.bundles, check.roots),
        first_of((use.obstacle, check.obstacle)),
        check.proof if check.is_inconclusive else use.proof.at_least(check.proof),
    )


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
        return is_failure(effect.obstacle) or effect.proof.doubt is Doubt.PORT_CLOSED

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
                effects = self.derive()
                self._commands.note_ready(self._ready_since())
                publish(self._identities.version, effects)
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
        """Return the oldest identity that any consumer of a service has, and the reason for its delay."""
        history = self._histories.get(workload.service) or History()
        uses = self._uses(workload, history, progress, streams, now)
        effect = effect_of(uses, history)
        restart_at = progress.restart_at if progress else None
        obstacle = effect.obstacle or self._planned_restart(restart_at, now)
        is_pending = False
        if obstacle is None and _is_loading(history, uses, progress):
            since = self._pending.setdefault(workload.service, now)
            if self._has_come(self._reported_from(since, progress, streams), now):
                obstacle = Obstacle.LOADING
            is_pending = not self._has_come(since + _AWAITED, now)
        else:
            self._pending.pop(workload.service, None)
        return replace(
            effect,
            obstacle=obstacle,
            restart_at=restart_at if obstacle == Obstacle.RESTART_DUE else None,
            serves_bundle=workload.bundle_endpoint is not None,
            is_pending=is_pending,
            # With only ``exec_roots``, the program reads each leaf by itself, as etcd does.
            self_reload=workload.self_reload or bool(workload.roots_command and not workload.command),
            other_cas=workload in self._checks and self._checks[workload][0].asks_for_other_cas,
        )

    def _uses(
        self, workload: Workload, history: History, progress: Progress | None, streams: Sequence[Stream], now: float
    ) -> list[Use]:
        """Return the identity of each consumer of a service: its socket, the clients there, and its files."""
        service = workload.service
        uses = [
            self._use_of_socket(service, history, streams, now),
            *(_use_of_stream(each, service) for each in streams),
        ]
        if workload.directory is not None:
            uses.append(self._use_of_files(workload, progress))
        if workload not in self._checks:
            return uses
        check, held = self._checks[workload][0], self._delivery.held(workload)
        given = Given(held.leaf, held.bundle, held.foreign) if held.leaf and held.bundle else None
        check.expect(given, is_loading=progress is not None)
        return [_with_check(use, check) for use in uses]

    def _use_of_socket(self, service: str, history: History, streams: Sequence[Stream], now: float) -> Use:
        """Return the newest identity, which the next client gets. It is verified only while clients follow leaf and roots.

        For example, an Envoy that asks only for its leaf may read outdated roots from a file.
        After a restart of the agent, the identity of a client is unknown until it returns, or its time is over.
        """
        expected = self._sockets.streams.expected()
        awaited = {part for part in _PARTS if not self._has_come(expected.get((service, part), now), now)}
        followed = {part for stream in streams for name, part in stream.uses if name == service}
        return Use(
            (history.chain, None) if "leaf" in awaited else (history.chain,),
            (history.roots, None) if "roots" in awaited else (history.roots,),
            Obstacle.SOCKET_FAILED if self._sockets.has_failed(service) else None,
            Proof(Strength.VERIFIED if followed.issuperset(_PARTS) else Strength.DELIVERED),
        )

    def _use_of_files(self, workload: Workload, progress: Progress | None) -> Use:
        """Return the identity for which the command has last succeeded; without a command, the written one.

        For example, ``exec_roots`` has restarted etcd: its identity is delivered. Its next leaf is only written, unless a
        check sees it, because no command runs for that leaf. ``self_reload`` proves nothing, so it has no part in this.
        """
        written, loaded = self._delivery.written(workload), self._delivery.loaded(workload)
        has_command = bool(workload.command or workload.roots_command)
        has_leaf = bool(workload.command) or workload in self._checks or loaded.chain == written.chain
        obstacles = (
            Obstacle.WRITE_FAILED if self._delivery.held(workload).error else None,
            Obstacle.COMMAND_FAILED if progress and progress.has_failed else None,
        )
        return Use(
            (loaded.chain if workload.command else written.chain,),
            (loaded.roots if has_command else written.roots,),
            first_of(obstacles),
            Proof(Strength.DELIVERED if has_command and has_leaf else Strength.WRITTEN, Doubt.UNCHECKED),
        )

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

    def _ready_since(self) -> dict[Command, float]:
        """Return since when all programs of each command are ready for it. A check speaks only for its own program."""
        ready = dict[Command, float]()
        for workload in self._delivery.workloads:
            is_watched = workload in self._checks and not workload.roots_command  # a planned restart suspends the check
            since = self._checks[workload][0].ready_since() if is_watched else -inf
            for command in (workload.command, workload.roots_command):
                ready[command] = min(since, ready.get(command, inf))
        return ready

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
