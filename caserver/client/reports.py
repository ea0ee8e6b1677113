"""Tell the servers which identities are in effect, in a background thread.

The owner says what its programs use, and the feed what it has from the servers. A report has only the services that have
changed. It waits for a change that is under way, so that each step of a rotation costs one request. A failure never waits.
The first report to each server process, and for each caller, lists all services. After a start or a reload, a service
is reported only when its leaf has been compared with its grant; the playbook takes that report as evidence.

The servers tell workload agents apart by their machine and the path of their state file. That path must change with a
reload: after a restart with another path, a revocation waits for an agent that no longer exists.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from http import HTTPStatus
from itertools import islice
from math import ceil, inf
from urllib.parse import urlencode

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from caserver.client.client import UnexpectedResponse
from caserver.client.effect import Effect, History, Proof, Strength, first_of, is_failure, service_report
from caserver.client.model.answer import RootsAnswer
from caserver.client.model.clocks import SKEW, Now
from caserver.client.model.leaves import is_outdated
from caserver.client.model.step import Memory
from caserver.client.servers import Servers, is_outage
from caserver.client.usable import Usable
from caserver.common.backoff import Backoff
from caserver.pki.effect_report import (
    CONFIGURED_MAX,
    DUE_MAX,
    HEADER,
    PATH,
    PATIENT,
    REPEAT_AFTER,
    SERVICES_MAX,
    TAG_LENGTH,
    TRANSIENT,
    Obstacle,
    Report,
    ServiceReport,
)
from caserver.pki.post_quantum.trial import Judge, Trial, Verdict

THREAD = "caserver reports"
SOON = 3.5  # seconds; a leaf that is due within this time is awaited, as all are in the revocation of a small fleet
_GATHER = 1.0  # seconds for which a report waits for other services of the host
_RETRY = (1.0, 5.0)  # seconds until the first and the last repetition while the servers fail
_REFUSED_RETRY = (2.0, 60.0)  # the same while they refuse the report
_TIMEOUT = 10.0  # seconds
_CLOSE_WITHIN = 1.0  # seconds for the last report of a program

_log = logging.getLogger("caserver.client")


class _Supply(Struct, frozen=True):
    """What the feed knows of one service that has a leaf, or that the servers refuse."""

    expires_at: int  # 0 without a leaf
    obstacle: Obstacle | None
    is_due: bool  # its next leaf comes at once
    is_moving: bool  # it comes within the reissue window, after a change of the CA


class _State(Struct, frozen=True):
    """A report for one service, without the members that time alone changes."""

    expires_at: int
    effect: Effect
    verdict: tuple[str, str] | None  # with the ID of its trial first


class _Sent(Struct, frozen=True):
    state: _State
    at: float  # monotonic
    header: str  # of the answer; empty if that server may lack the list of services
    caller: object


class Reporter:
    """Sends the reports of one feed. Threads can share it."""

    def __init__(
        self,
        servers: Servers,
        name: str,
        *,
        holder: str = "",
        only_last: bool = False,
        is_transient: bool = False,
        before: Reporter | None = None,
        judge: Judge | None = None,
        may_report: Callable[[], bool] = lambda: True,
    ) -> None:
        """``name`` tells this process from others of the same holder. With ``only_last``, only ``finish`` sends a report.

        ``is_transient``: the programs end with this process. ``before`` has reported under the former settings.
        ``judge`` tries the program of a service with ML-DSA chains when the servers ask for that.
        ``may_report`` is false while another process may report under this name.
        """
        self.run: str = before.run if before else servers.runtime.entropy.bytes(TAG_LENGTH // 2).hex()
        self.announced = TRANSIENT if is_transient else name  # in orders for leaves
        self._is_transient = is_transient
        self.name = name
        self._servers = servers
        self._only_last = only_last
        self._may_report = may_report
        self._path = PATH + (f"?{urlencode({'holder': holder})}" if holder else "")
        self._clock, entropy = servers.runtime.clock, servers.runtime.entropy
        self._outages, self._refusals = Backoff(*_RETRY, entropy), Backoff(*_REFUSED_RETRY, entropy)
        self._changed = servers.runtime.condition()  # guards everything below
        self._roots: RootsAnswer | None = None  # None while the servers fail
        self._caller: object = None
        self._configured: tuple[str, ...] | None = None  # None if a report cannot list so many services
        self._supplies: Mapping[str, _Supply] = {}
        self._effects: Mapping[str, Effect] = {}
        self._judge, self._trials = judge, dict[str, str]()  # by service: the latest trial that has begun
        self._verdicts: dict[str, tuple[str, str]] = {}
        self._version = self._effects_version = 0  # of the identities
        self._sent: dict[str, _Sent] = {}
        self._ready_since, self._retry_at = inf, -inf  # monotonic
        self._call_at = inf  # monotonic; the probable time of the next report
        self._has_failed = self._is_ending = self._closed = False
        self._shuts_down = False
        self._has_started = False  # the thread; older servers need none
        servers.expect(lambda: max(0.0, self._call_at - self._clock.monotonic()))

    def update(self, version: int, effects: Mapping[str, Effect]) -> None:
        """Take what is in effect for each service, while the identities of this version are the newest."""
        with self._changed:
            if (version, effects) != (self._effects_version, self._effects):
                self._effects_version, self._effects = version, effects
                self._changed.notify_all()
                self._take_part()

    def follow(
        self,
        memory: Memory,
        now: Now,
        *,
        failing: Collection[str],
        forbidden: Collection[str] = (),
        is_connected: bool,
        awaits_grants: bool = False,
    ) -> None:
        """Take the state of the feed. The last order has failed for ``failing``, and with 403 for ``forbidden``.

        ``awaits_grants``: a new feed is about to ask for them, so each leaf may be due.
        """
        roots = memory.last_answer if is_connected and memory.last_answer and memory.last_answer.reports else None
        supplies = _supplies(memory, roots, now, failing, forbidden, awaits_grants=awaits_grants) if roots else {}
        version, caller = memory.identities.version, self._servers.caller
        own = self._own_effects(memory)
        with self._changed:
            if own is not None:
                self.update(*own)
            if roots is self._roots and (supplies, version, caller) == (self._supplies, self._version, self._caller):
                return
            if caller != self._caller:  # for the servers, this is another holder
                self._sent = {name: each for name, each in self._sent.items() if each.caller == caller}
                self._retry_at = -inf
            if roots is not None and roots is not self._roots:
                self._sent = {name: each for name, each in self._sent.items() if each.header == roots.reports}
            self._roots, self._supplies, self._version, self._caller = roots, supplies, version, caller
            self._configured = tuple(memory.services) if len(memory.services) <= CONFIGURED_MAX else None
            self._changed.notify_all()
            if roots is not None and not self._has_started:
                self._has_started = True
                self._servers.runtime.start_thread(self._run, THREAD)
            self._take_part()

    def _own_effects(self, memory: Memory) -> tuple[int, dict[str, Effect]] | None:
        """Return the arguments of ``update`` if they follow from the feed; None if the owner calls it."""
        return None

    def _take_part(self) -> None:
        """Begin the open trial for the services that have not had it.

        Just after a start or a reload, the owner may have no check yet, or a program may still wait for its files.
        """
        trial_id = self._roots.trial if self._roots else ""
        if not trial_id or self._judge is None or self._closed or self._effects_version < self._version:
            return
        settled = {name for name, each in self._effects.items() if each.obstacle or not each.is_pending}
        with_leaf = (name for name, supply in self._supplies.items() if supply.expires_at)
        if services := [name for name in with_leaf if name in settled and self._trials.get(name) != trial_id]:
            from caserver.client.post_quantum import runs  # noqa: PLC0415 - most clients never see a trial

            self._trials |= dict.fromkeys(services, trial_id)
            done, is_open = partial(self._note_verdict, trial_id), partial(self._is_open, trial_id)
            runs.start(self._servers, services, self._judge, done, is_open)

    def _is_open(self, trial_id: str) -> bool:
        """Return whether a verdict may still count. While the servers fail, that is unknown."""
        with self._changed:
            return not self._closed and (self._roots is None or self._roots.trial == trial_id)

    def _note_verdict(self, trial_id: str, service: str, verdict: str) -> None:
        with self._changed:
            if self._trials[service] == trial_id:
                self._verdicts[service] = trial_id, verdict
                self._changed.notify_all()

    def repeat(self) -> None:
        """Report all services again, with their list."""
        with self._changed:
            self._sent = {}
            self._changed.notify_all()

    def finish(self, timeout: float, *, shuts_down: bool = False) -> None:
        """Send the last report, with one attempt. Wait for it for ``timeout`` seconds at most.

        ``shuts_down``: the machine ends with all its programs. The server may be one of them, so the others are tried, too.
        """
        with self._changed:
            self._shuts_down = shuts_down
            self._is_ending = True
            self._changed.notify_all()
            self._changed.wait_for(lambda: self._closed or not self._has_started, timeout)

    def close(self) -> None:
        """End the thread."""
        with self._changed:
            self._closed = True
            self._changed.notify_all()

    def _run(self) -> None:
        while states := self._next():
            self._send(states, is_last=False)
        with self._changed:
            last = [*self._states().items()] if not self._closed else []
        for start in range(0, len(last), SERVICES_MAX):
            self._send(dict(last[start : start + SERVICES_MAX]), is_last=True)
        self.close()

    def _next(self) -> dict[str, _State]:
        """Wait until a report is due, and return its services; none at the end."""
        with self._changed:
            while not (self._closed or self._is_ending):
                now = self._clock.monotonic()
                states, at = ({}, inf) if self._only_last else self._plan(now)
                if at <= now and not self._may_report():
                    at = now + _RETRY[0]
                if at <= now:
                    return dict(islice(states.items(), SERVICES_MAX))
                self._changed.wait(None if at == inf else at - now)
            return {}

    def _states(self) -> dict[str, _State]:
        return {
            name: _State(supply.expires_at, _reported(effect, supply), self._verdicts.get(name))
            for name, supply in self._supplies.items()
            if (effect := self._effects.get(name))
        }

    def _plan(self, now: float) -> tuple[dict[str, _State], float]:
        """Return the services that need a report, and the time at which to send it or to look again."""
        ready, at, is_pending = dict[str, _State](), inf, False
        for name, state in self._states().items():
            sent, supply, obstacle = self._sent.get(name), self._supplies[name], state.effect.obstacle
            is_loading = self._effects[name].is_pending or self._effects_version < self._version
            is_pending |= is_loading
            if sent is not None and sent.state == state:
                repeat_at = sent.at + REPEAT_AFTER if obstacle else inf
                if repeat_at > now:
                    at = min(at, repeat_at)
                    continue
            elif not is_failure(obstacle):
                awaits_leaf = supply.is_due or (supply.is_moving and sent is not None)
                if awaits_leaf or (is_loading and obstacle != Obstacle.LOADING):
                    continue
            ready[name] = state
        self._ready_since = min(self._ready_since, now) if ready else inf
        if ready:
            gathers = is_pending and not any(each.effect.obstacle for each in ready.values())
            at = self._ready_since + _GATHER if gathers else now
        self._call_at = max(now if is_pending else at, self._retry_at)
        return ready, max(at, self._retry_at)

    def _send(self, states: Mapping[str, _State], *, is_last: bool) -> None:
        now = self._clock.monotonic()
        services = tuple(_written(*each, now) for each in states.items())
        shuts_down = is_last and self._shuts_down
        try:
            self._servers.log_in()
            caller = self._servers.caller
            with self._changed:
                informed = {sent.header for sent in self._sent.values() if sent.caller == caller}
            configured = None if informed else self._configured
            report = Report(self.name, services, is_last, self._is_transient, self.run, configured, shuts_down)
            # The blocking query finds out whether the server is gone. Leaving it here would also end an order.
            answer = self._servers.call(
                "PUT", self._path, body=msgspec.json.encode(report), timeout=_TIMEOUT, may_move=shuts_down
            )
        except Exception as exc:  # noqa: BLE001 - none may end the reports
            self._failed([*states], exc)
            return
        with self._changed:
            if caller == self._servers.caller:
                header = answer.headers.get(HEADER, "")
                if informed and header not in informed:
                    header = ""
                self._sent |= {name: _Sent(each, now, header, caller) for name, each in states.items()}
            had_failed, self._has_failed = self._has_failed, False
        self._outages.reset()
        self._refusals.reset()
        if had_failed:
            _log.info("the servers take reports again")

    def _failed(self, services: Sequence[str], error: Exception) -> None:
        answer = error if isinstance(error, UnexpectedResponse) else None
        is_refusal = answer is not None and not is_outage(answer) and answer.status != HTTPStatus.TOO_MANY_REQUESTS
        pause = (self._refusals if is_refusal else self._outages).next()
        with self._changed:
            for each in services:  # the server may have taken the report
                self._sent.pop(each, None)
            self._retry_at = self._clock.monotonic() + max(pause, (answer and answer.retry_after) or 0.0)
            is_news, self._has_failed = not (self._has_failed or self._closed), True
        if is_news:
            _log.warning("cannot report which certificates are in use: %s", error)


class OwnReporter(Reporter):
    """Reports for a program that uses the identities of its own feed, so the newest ones are always in effect."""

    def __init__(self, servers: Servers, usable: Usable | None = None) -> None:
        """With ``usable``, the program keeps its former leaf while it cannot use the newest one."""
        super().__init__(
            servers, servers.runtime.entropy.bytes(TAG_LENGTH // 2).hex(), is_transient=True, judge=_own_verdict
        )
        self._histories: dict[str, History] = {}
        self._process, self._usable = os.getpid(), usable

    def _own_effects(self, memory: Memory) -> tuple[int, dict[str, Effect]]:
        identities = self._usable.of(memory.identities) if self._usable else memory.identities
        obstacle = Obstacle.OLD_LIBRARY if self._usable and self._usable.problem else None
        effects = dict.fromkeys(memory.services, Effect(obstacle=obstacle))
        for name, leaf in identities.leaves.items():
            if identities.bundle is not None:
                history = self._histories.setdefault(name, History())
                history.add(leaf, identities.bundle)
                effects[name] = Effect(
                    *history.oldest([history.chain], [history.roots]), Proof(Strength.VERIFIED), obstacle
                )
        return identities.version, effects

    def leave(self) -> None:
        """Send the last report if that is quick. The child of a fork does not speak for its parent."""
        if os.getpid() == self._process:
            self.finish(_CLOSE_WITHIN)


def _own_verdict(_service: str, _trial: Trial) -> Verdict:
    """Return the verdict for a program that uses the ssl module of this process."""
    from caserver.pki.post_quantum.library import has_mldsa  # noqa: PLC0415 - most clients never see a trial

    return Verdict.ACCEPTS if has_mldsa() else Verdict.OLD_LIBRARY


def _supplies(
    memory: Memory,
    roots: RootsAnswer,
    now: Now,
    failing: Collection[str],
    forbidden: Collection[str],
    *,
    awaits_grants: bool,
) -> dict[str, _Supply]:
    found, time = {}, memory.clock.at(now)
    for name, service in memory.services.items():
        held = service.newest
        if name in forbidden and (held is None or held.issued.not_after <= time):
            found[name] = _Supply(0, Obstacle.NO_LEAF, is_due=False, is_moving=False)
            continue
        if held is None:
            continue
        obstacle = Obstacle.NO_LEAF if name in failing else None
        if held.is_valid(time, SKEW) and not held.is_valid(now.wall):
            obstacle = Obstacle.WRONG_CLOCK
        left = memory.due[name] - now.monotonic
        is_moving = left <= roots.window and is_outdated(held, roots.signing)
        found[name] = _Supply(held.issued.not_after, obstacle, left <= SOON or awaits_grants, is_moving)
    return found


def _reported(effect: Effect, supply: _Supply) -> Effect:
    """Return an effect with the obstacle of the feed. Without a leaf, that is the cause of all other obstacles."""
    if not supply.expires_at:
        return Effect(effect.roots, effect.path, obstacle=supply.obstacle, secret=effect.secret)
    obstacle = first_of((effect.obstacle, supply.obstacle)) if supply.obstacle else effect.obstacle
    return replace(effect, obstacle=obstacle, is_pending=False)


def _written(service: str, state: _State, now: float) -> ServiceReport:
    effect = state.effect
    left = effect.restart_at - now if effect.restart_at is not None and effect.obstacle in PATIENT else 0
    return replace(
        service_report(service, effect, state.expires_at),
        due_in=min(max(ceil(left), 0), DUE_MAX),
        trial=state.verdict[0] if state.verdict else None,
        verdict=state.verdict[1] if state.verdict else "",
    )
