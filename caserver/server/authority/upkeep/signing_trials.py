"""Finds out by trials whether this server can sign. Every server runs them, because each one may become the leader.

The leader has a trial leaf signed and checked like any other leaf. A follower signs nothing: it opens the key, and its
provider checks the credentials. A refused leaf only starts a trial, so the bad request of one caller is no fault.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from math import inf

import structlog

from caserver.common.awaiting import first, shielded, wait_at_most, within
from caserver.common.environment import Clock, epoch_seconds
from caserver.common.text.times import format_time
from caserver.errors import CaserverError, Corrupt, NotInitialized, ProviderUnavailable
from caserver.health.faults import Fault
from caserver.remedies import outside
from caserver.server.authority.ca_keys import CAKeys, Issuer
from caserver.server.authority.clock_guard import ClockGuard
from caserver.server.authority.key_reach import KeyReach
from caserver.server.authority.upkeep.provider_health import Ability, AgingFaults, ProviderHealth
from caserver.server.providers.ports import TRIAL_INTERVAL, Provider, TrialResult
from caserver.server.raft.ports import Leadership
from caserver.server.replication.log import Log
from caserver.server.state.stored.model import CAState, Index
from caserver.server.state.views.lineage import lineage

TIMEOUT = 5.0  # seconds for one trial
PAUSE_MIN = 1.0  # seconds between an occasion and its trial, and between the trials of callers
RETRY = 2.0  # seconds after a trial that has failed, or had to wait
LATE_RETRY = 15.0  # the same, once trials have failed for ``TRIAL_INTERVAL``

_REACH = outside("check the provider, and the network connection to it")

_log = structlog.get_logger("caserver.authority.signing_trials")

_Subject = tuple[bool, int, Index, Index]


def _subject(state: CAState, leadership: Leadership) -> _Subject:
    """Select what a trial tests: the role of this server, the issuer and the configuration."""
    return leadership.is_leader, state.ca_epoch, state.configuration_index, state.restored_index


class SigningTrials:
    """The trials of one server, and their latest result."""

    def __init__(
        self,
        log: Log,
        *,
        keys: CAKeys,
        sign: Callable[[Issuer], Awaitable[None]],
        health: ProviderHealth,
        reach: KeyReach,
        guard: ClockGuard,
        clock: Clock,
    ) -> None:
        """``sign`` has a trial leaf signed, and raises the error that a real leaf would get."""
        self._log = log
        self._keys = keys
        self._sign = sign
        self._health = health
        self._reach = reach
        self._guard = guard
        self._clock = clock
        self._latest = TrialResult()
        self._tried: _Subject | None = None  # of the latest result
        self._failed_leaves = 0  # before that trial
        self._failing_since = 0.0  # monotonic
        self._warnings = AgingFaults(clock)
        self._running: asyncio.Task[None] | None = None
        self._asked_at = -inf  # monotonic
        self._planned_at = -inf  # monotonic time of the next regular trial, while ``run`` waits for it
        # An external provider keeps its session. So neither a trial nor an election costs another login.
        self._kept: tuple[_Subject, Provider] | None = None

    @property
    def ability(self) -> Ability:
        """The latest result, with the other problems of the provider."""
        if self._log.state.active_root is None:
            return Ability((), "")
        of_health = self._health.faults.present() if self._log.leadership.is_leader else ()
        if self._is_due:
            return Ability((*self._failure(), *of_health), "not tried yet", is_due=True)
        faults = *self._failure(), *of_health, *self._warnings.present()
        return Ability(
            faults,
            self._latest.unchecked,
            is_doubted=self._health.failed_leaves > self._failed_leaves and not self._latest.failure,
        )

    @property
    def _is_due(self) -> bool:
        """Whether the latest result belongs to another role, issuer or configuration."""
        state = self._log.state
        return state.active_root is not None and self._tried != _subject(state, self._log.leadership)

    async def try_now(self) -> Ability:
        """Run a trial and the health check. Callers within one second share them."""
        if self._is_due or self._clock.monotonic() >= self._asked_at + PAUSE_MIN:
            self._asked_at = self._clock.monotonic()
            self._health.check_now()
            self._start()
        await wait_at_most(self._clock, TIMEOUT + PAUSE_MIN / 2, self._results())
        return self.ability

    async def try_issuer(self, issuer: Issuer) -> TrialResult:
        """Have a trial leaf signed by the provider of a configuration that is not in force yet."""
        return await self._result_of(issuer.provider.run_trial(partial(self._sign, issuer)))

    async def try_state(self, state: CAState) -> TrialResult:
        """Find out whether the cluster would sign after a restore with this result."""
        return await self._result_of(self._as_restored(state))

    async def run(self) -> None:
        """Run trials until cancelled."""
        try:
            while True:
                await self._clock.sleep(PAUSE_MIN)
                subject = _subject(self._log.state, self._log.leadership)
                self._health.doubt.clear()
                self._planned_at = -inf
                await shielded(self._start())
                self._planned_at = self._clock.monotonic() + self._pause()
                await wait_at_most(self._clock, self._pause() - PAUSE_MIN, self._occasion(subject))
        finally:
            if self._running is not None:
                self._running.cancel()
                await asyncio.wait([self._running])
            self._kept = None

    async def _occasion(self, subject: _Subject) -> None:
        await first(self._log.changed(_subject, subject), self._health.doubt.wait())

    async def _results(self) -> None:
        if self._running is not None:
            await asyncio.wait([self._running])
        await self._health.checked()

    def _failure(self) -> tuple[Fault, ...]:
        cause = self._latest.failure
        if not cause or self._reach.problem:  # shown as KeyUnreachable
            return ()
        node = self._log.leadership.node
        if self._log.leadership.is_leader:
            fault = Fault.of("SigningFails", cause, f"the leader {node} cannot sign leaves")
        else:
            fault = Fault.of("CannotSignAsLeader", cause, f"{node} could not sign if it became the leader")
        return (fault._replace(lasted=self._clock.monotonic() - self._failing_since),)

    def _pause(self) -> float:
        if not self._latest.failure:
            return max(RETRY, self._latest.try_again_in)
        return RETRY if self._clock.monotonic() - self._failing_since < TRIAL_INTERVAL else LATE_RETRY

    def _start(self) -> asyncio.Task[None]:
        if self._running is None or self._running.done():
            self._running = asyncio.ensure_future(self._try())
        return self._running

    async def _try(self) -> None:
        subject = _subject(self._log.state, self._log.leadership)
        failed_leaves = self._health.failed_leaves
        trial = self._as_leader if self._log.leadership.is_leader else self._as_follower
        try:
            result = await self._result_of(trial(subject))
        except NotInitialized:
            return
        if subject == _subject(self._log.state, self._log.leadership):
            self._tried, self._failed_leaves = subject, failed_leaves
            self._note(result)
        else:  # a former issuer may have been deleted meanwhile
            self._health.doubt.set()

    async def _result_of(self, trial: Awaitable[TrialResult]) -> TrialResult:
        """Turn the error of a trial into its result; NotInitialized if there is nothing to try."""
        try:
            return await within(self._clock, TIMEOUT, trial)
        except NotInitialized:
            raise
        except TimeoutError:
            return TrialResult(
                ProviderUnavailable(f"the CA provider did not answer within {TIMEOUT:g} s").with_remedy(_REACH)
            )
        except (CaserverError, Corrupt) as exc:
            return TrialResult(exc)
        except Exception:  # noqa: BLE001 - a bug here must not stop the CA; it is logged with its traceback
            _log.exception("a trial of the CA provider failed because of a bug")
            return TrialResult("internal error")

    async def _as_restored(self, state: CAState) -> TrialResult:
        issuer, now = self._keys.open_issuer(state), self._clock.now()
        if not self._log.leadership.is_leader and (checked := await issuer.provider.check_credentials(now)).unchecked:
            return checked  # a follower must not use up a login
        if now.timestamp() >= issuer.not_after:
            if now.timestamp() < lineage(issuer.root).usable_until:
                return TrialResult()  # the leader renews the intermediate at once
            return TrialResult(f"its certificate has expired at {format_time(issuer.not_after)}")
        result = await issuer.provider.run_trial(partial(self._sign, issuer))
        if result.failure and (health := await issuer.provider.check_health(now)).issuer_missing and health.has_root:
            return TrialResult()  # the same
        return result

    async def _as_leader(self, subject: _Subject) -> TrialResult:
        issuer = self._keys.issuer(self._log.state)
        try:
            return self._obstacle(issuer) or await issuer.provider.run_trial(partial(self._sign, issuer))
        finally:
            self._keep(subject, issuer)

    def _obstacle(self, issuer: Issuer) -> TrialResult | None:
        """Return why the leader's trial must wait; None if it can run. This costs no request to the provider.

        Each obstacle can end without an event. An expiry ends if the clock is set back, which is then doubted for a minute.
        """
        now = epoch_seconds(self._clock)
        if self._guard.fault() or now < issuer.not_before:
            return TrialResult(unchecked="the clock of this server may be wrong", try_again_in=RETRY)
        if now >= issuer.not_after:
            return TrialResult(unchecked="the issuing certificate has expired", try_again_in=LATE_RETRY)
        if self._reach.problem:  # it repeats its own signature, and reports the cause
            return TrialResult(try_again_in=LATE_RETRY)
        if not self._reach.key_made_ago:
            return TrialResult(unchecked="the device is making a key", try_again_in=RETRY)
        return None

    async def _as_follower(self, subject: _Subject) -> TrialResult:
        if self._kept is not None and self._kept[0] == subject:
            return await self._kept[1].check_credentials(self._clock.now())
        issuer = self._keys.open_issuer(self._log.state)
        try:
            return await issuer.provider.check_credentials(self._clock.now())
        finally:
            self._keep(subject, issuer)

    def _keep(self, subject: _Subject, issuer: Issuer) -> None:
        """Keep a provider after it has taken over the session of the former one. An open CA key is never kept."""
        self._kept = None if issuer.signs_here else (subject, issuer.provider)

    def _note(self, result: TrialResult) -> None:
        if result.failure and not self._latest.failure:
            self._failing_since = self._clock.monotonic()
            _log.warning("a trial shows that this server cannot sign", error=str(result.failure))
        elif self._latest.failure and not result.failure:
            _log.info("trials of the CA provider no longer fail")
        self._latest = result
        if self._clock.monotonic() + self._pause() < self._planned_at - PAUSE_MIN:
            self._health.doubt.set()  # the trial of a caller needs an earlier repetition than ``run`` has planned
        self._warnings.update(result.warnings)
