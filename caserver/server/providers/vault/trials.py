"""Trials of the Vault provider: a signature on the leader, and the check of the own credentials on a follower.

Trials repeat without end. So they use no credential that can run out, and cannot make Vault lock a user.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from datetime import datetime

from caserver.common.environment import Clock
from caserver.errors import ProviderRefused
from caserver.server.providers.ports import TRIAL_INTERVAL, Problem, TrialResult
from caserver.server.providers.vault import permissions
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
            await require_accepted(self._session)
            if self._session.has_use_limit:
                return self._unchecked()
            try:
                await sign()
            except ProviderRefused as exc:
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
        await session.reload_certificates()
        if risk := login_risk(session.endpoint.login):
            await session.check_without_login()
            return TrialResult(unchecked=f"a follower does not log in to Vault, because {risk}")
        warnings: tuple[Problem, ...] = ()
        with session.trial():
            await session.read_token_file()
            if session.source.is_shared:  # the leader renews it, and warns of it
                await require_accepted(session)
            else:
                warnings = (*await self._token.check(now), *self._token.warnings)
            if session.has_use_limit:
                return self._unchecked(warnings)
            await permissions.require(session, [self._needed])
        return TrialResult(warnings=warnings, try_again_in=min(TRIAL_INTERVAL, self._token.renews_in))

    def _unchecked(self, warnings: tuple[Problem, ...] = ()) -> TrialResult:
        reason = f"trials would use up {self._session.source.name}, which has a limited number of uses"
        return TrialResult(unchecked=reason, warnings=warnings)
