"""Trials of the Vault provider: a signature on the leader, and the check of the own credentials on a follower.

Trials repeat without end. So they use no credential that can run out, and cannot make Vault lock a user.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import datetime

from caserver.common.environment import Clock
from caserver.errors import CaserverError, ProviderRefused
from caserver.health.faults import Fault
from caserver.remedies import outside, run
from caserver.server.providers.ports import TRIAL_INTERVAL, TrialResult
from caserver.server.providers.vault import permissions
from caserver.server.providers.vault.health import reload_certificates
from caserver.server.providers.vault.lockout import login_risk
from caserver.server.providers.vault.pki_engine import PKIEngine
from caserver.server.providers.vault.session import Trial
from caserver.server.providers.vault.tokens import TokenKeeper, require_accepted

_QUESTIONS_END = 4.0  # seconds after the start of a trial, so that a slow answer cannot make the trial time out

_Needs = Callable[[], Awaitable[list[permissions.Permission]]]


class VaultTrials:
    """The trials for one issuer and its role."""

    def __init__(self, engine: PKIEngine, *, issuer_id: str, role: str, clock: Clock) -> None:
        self._session = engine.session
        self._role_path = f"{engine.full_path}/roles/{role}"
        self._needed = permissions.for_leaves(engine.namespace, engine.path, issuer_id, role)
        self._clock = clock
        self._token = TokenKeeper(engine.session, clock)
        self.was_signed = False  # the latest leaf, real or on trial
        self._was_refused = False  # a leaf, since the last signature
        self._missing: list[permissions.Permission] = []  # for a renewal
        self._failure: ProviderRefused | None = None  # of a trial with a limited token, which is not repeated

    def note_leaf(self, error: CaserverError | None) -> None:
        """Note the result of a request for a leaf. With a limited token, only a refusal justifies one trial."""
        self.was_signed = error is None
        if error is None:
            self._was_refused = False
            self._failure = None
        elif isinstance(error, ProviderRefused):
            self._was_refused = True

    async def sign(self, sign: Callable[[], Awaitable[None]], for_renewal: _Needs) -> TrialResult:
        """Call ``sign``, and add the remedy to a refusal. After a signature, ask for the permissions ``for_renewal``."""
        ends = self._clock.monotonic() + _QUESTIONS_END
        with self._session.trial() as trial:
            await self._session.require_unwrapped()
            if self._session.facts is None:
                with suppress(ProviderRefused):  # only the signature decides
                    await require_accepted(self._session)
            if not self._session.has_use_limit or self._session.is_refused:
                failure = await self._refusal(sign, trial)
                return TrialResult(failure) if failure else await self._check_renewal(for_renewal, trial, ends)
            if self._was_refused and not self._failure:
                self._failure = await self._refusal(sign, trial)
        if failure := self._failure:
            leaf = outside(f"request a leaf, because {self._use_limit_text()}")
            remedy = failure.remedy.then(leaf) if failure.remedy else leaf
            return TrialResult(ProviderRefused(failure.bare_detail).with_remedy(remedy))
        return TrialResult(unchecked=self._use_limit_text())

    async def _refusal(self, sign: Callable[[], Awaitable[None]], trial: Trial) -> ProviderRefused | None:
        """Return why Vault refuses the trial leaf; None if it signs."""
        trial.was_denied = False
        try:
            await sign()
        except ProviderRefused as exc:
            await require_accepted(self._session)
            if trial.was_denied:  # the error has the policy line
                return ProviderRefused.like(exc)
            remedy = run("roots renew-intermediate", to=f"replace the role {self._role_path} and its issuer")
            return ProviderRefused(exc.bare_detail).with_remedy(remedy)
        return None

    async def _check_renewal(self, needs: _Needs, trial: Trial, ends: float) -> TrialResult:
        """Warn of missing permissions. A real renewal is no trial, because it creates a usable intermediate."""
        with suppress(CaserverError, TimeoutError):  # the former result stays
            async with self._clock.timeout(ends - self._clock.monotonic()):
                self._missing = await permissions.find_missing(self._session, await needs())
        trial.was_denied = bool(self._missing)  # so that further logins become rare
        if not self._missing:
            return TrialResult()
        return TrialResult(warnings=(Fault.of("VaultCannotRenew", permissions.refusal(self._session, self._missing)),))

    async def check_credentials(self, now: datetime) -> TrialResult:
        """Ask Vault whether the token of this server may sign leaves, and keep that token alive."""
        session = self._session
        warnings = await reload_certificates(session)
        if risk := login_risk(session.endpoint.login):
            await session.check_without_login()
            unchecked = f"a follower does not log in to Vault, because {risk}"
            return TrialResult(unchecked=unchecked, warnings=tuple(warnings))
        with session.trial():
            await session.read_token_file()
            if session.source.is_shared:  # the leader renews it, and warns of it
                await require_accepted(session)
            else:
                warnings += (*await self._token.check(now), *self._token.warnings)
            unchecked = await self._require_permission()
        pause = TRIAL_INTERVAL if session.source.is_shared else min(TRIAL_INTERVAL, self._token.renews_in)
        return TrialResult(unchecked=unchecked, warnings=tuple(warnings), try_again_in=pause)

    async def _require_permission(self) -> str:
        """Raise ProviderRefused if the token may not sign. Return why that is unknown; empty if it may sign."""
        if self._session.has_use_limit:
            return self._use_limit_text()
        missing = await permissions.find_missing(self._session, [self._needed])
        if self._needed in missing:
            raise permissions.refusal(self._session, missing)
        return permissions.refusal(self._session, missing).detail if missing else ""

    def _use_limit_text(self) -> str:
        return f"trials would use up {self._session.source.name}, which has a limited number of uses"
