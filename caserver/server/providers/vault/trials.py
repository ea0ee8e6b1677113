"""Trials of the Vault provider: a signature on the leader, and the check of the own credentials on a follower.

Trials repeat without end. So they use no credential that can run out, and cannot make Vault lock a user.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import datetime

from caserver.common.environment import Clock
from caserver.errors import ProviderRefused
from caserver.server.providers.ports import TRIAL_INTERVAL, TrialResult
from caserver.server.providers.vault import permissions
from caserver.server.providers.vault.health import reload_certificates
from caserver.server.providers.vault.lockout import login_risk
from caserver.server.providers.vault.pki_engine import PKIEngine
from caserver.server.providers.vault.tokens import TokenKeeper, require_accepted


class VaultTrials:
    """The trials for one issuer and its role."""

    def __init__(self, engine: PKIEngine, *, issuer_id: str, role: str, clock: Clock) -> None:
        self._session = engine.session
        self._role_path = f"{engine.full_path}/roles/{role}"
        self._needed = permissions.for_leaves(engine.namespace, engine.path, issuer_id, role)
        self._token = TokenKeeper(engine.session, clock)

    async def sign(self, sign: Callable[[], Awaitable[None]]) -> TrialResult:
        """Call ``sign``, and add the remedy to a refusal."""
        with self._session.trial() as trial:
            await self._session.require_unwrapped()
            if self._session.facts is None:
                with suppress(ProviderRefused):  # only the signature decides
                    await require_accepted(self._session)
            if self._session.has_use_limit and not self._session.is_refused:
                return TrialResult(unchecked=self._use_limit_text())
            trial.was_denied = False
            try:
                await sign()
            except ProviderRefused as exc:
                await require_accepted(self._session)
                if trial.was_denied:  # the error has the policy line
                    raise
                return TrialResult(
                    f"{exc.detail}\nif the role {self._role_path} or its issuer was changed or deleted, "
                    "replace both: run `caserver connect ca renew-intermediate`"
                )
        return TrialResult()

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
            raise ProviderRefused(permissions.missing_text(self._session, missing))
        return permissions.missing_text(self._session, missing) if missing else ""

    def _use_limit_text(self) -> str:
        return f"trials would use up {self._session.source.name}, which has a limited number of uses"
