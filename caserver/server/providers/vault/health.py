"""Health of the Vault provider in use: renews the token, and reports changed engines, issuers and files.

A token is renewed at two thirds of its lifetime. If changed TLS files are not usable, the former ones stay in use, and the
server reports ``VaultFilesRejected``.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime

import structlog

from caserver.common.environment import Clock
from caserver.common.text.times import format_time
from caserver.errors import CaserverError, InvalidConfig, ProviderRefused, ProviderUnavailable
from caserver.pki.certificates import describe
from caserver.pki.given_chain import GivenChain
from caserver.server.providers.ports import Health, Problem
from caserver.server.providers.vault.pki_engine import PKIEngine, Presence
from caserver.server.providers.vault.session import Lease, VaultSession

HEALTHY_INTERVAL = 5.0  # seconds; a check sends three small requests
PROBLEM_INTERVAL = 2.0  # seconds
_RENEW_AT = 1 / 3  # of the token's life, which leaves time for several attempts

_log = structlog.get_logger("caserver.providers.vault.health")


@dataclass(slots=True)
class HealthCheck:
    """Checks one provider repeatedly."""

    session: VaultSession
    clock: Clock
    root: PKIEngine
    chain: GivenChain
    intermediate: PKIEngine
    issuer_id: str
    intermediate_pem: str
    leaf_ttl: int
    _token_life: float = 0.0  # seconds after the latest renewal; 0 before the first one
    _renewal_error: str = ""

    async def check(self, now: datetime) -> Health:
        """Run one check."""
        file_problems = await self._reload_certificates()
        try:
            problems = await self._check_token(now)
            if not any(code == "VaultTokenRejected" for code, _ in problems):
                problems += [*await self._check_root(), *await self._check_intermediate(now)]
        except ProviderUnavailable as exc:
            problems = [("VaultUnavailable", exc.detail)]
        except InvalidConfig as exc:
            problems = [("VaultMisconfigured", exc.detail)]
        except CaserverError as exc:
            problems = [("VaultRefused", exc.detail)]
        problems = [*file_problems, *problems]
        lease = self.session.lease
        expires = None if lease is None else self._expiry(lease, now)
        needs_person = any(code in {"VaultTokenExpiring", "VaultTokenRejected"} for code, _ in problems)
        return Health(
            check_again_in=PROBLEM_INTERVAL if problems else self._interval(lease),
            problems=tuple(problems),
            token_expires_at=expires,
            issuer_missing=any(code == "VaultIssuerMissing" for code, _ in problems),
            token_renews_at=None if expires is None or needs_person else expires - self._token_life * _RENEW_AT,
        )

    async def _reload_certificates(self) -> list[Problem]:
        try:
            await self.session.reload_certificates()
        except InvalidConfig as exc:
            return [("VaultFilesRejected", f"the changed TLS files for Vault are not used: {exc.detail}")]
        return []

    async def _check_token(self, now: datetime) -> list[Problem]:
        try:
            answer = await self.session.look_up_token()
        except ProviderRefused as exc:  # the login
            return [("VaultTokenRejected", exc.detail)]
        if not answer.ok:
            reason = (
                f"Vault at {self.session.endpoint.address} refuses the token ({answer.reason}), so no leaf can be signed: "
                "set the configuration with a new Token"
            )
            return [("VaultTokenRejected", reason)]
        lease = self.session.lease
        if lease is None:
            return []
        if self._token_life == 0.0 or self._needs_renewal(lease):
            try:
                await self._renew_token(lease)
            except ProviderRefused as exc:  # the login
                ends = format_time(self._expiry(lease, now))
                return [("VaultTokenExpiring", f"no leaf can be signed after {ends}: {exc.detail}")]
        return self._expiry_problems(now)

    def _needs_renewal(self, lease: Lease) -> bool:
        return lease.ttl <= self._token_life * _RENEW_AT

    async def _renew_token(self, lease: Lease) -> None:
        """Renew the token, or log in again if that does not prolong its life."""
        if lease.renewable:
            answer = await self.session.renew_token()
            self._renewal_error = "" if answer.ok else answer.reason
            if not answer.ok:
                _log.warning("cannot renew the Vault token", error=answer.reason)
        if self._needs_renewal(lease) and not self._is_prolonged(lease) and self.session.can_log_in:
            await self.session.log_in()
            await self.session.look_up_token()
        life = 0.0 if self.session.lease is None else float(self.session.lease.ttl)
        self._token_life = life if self._is_prolonged(lease) else max(self._token_life, life)

    def _is_prolonged(self, before: Lease) -> bool:
        lease = self.session.lease
        return lease is None or lease.ttl > before.ttl + 1  # one second for rounding

    def _expiry_problems(self, now: datetime) -> list[Problem]:
        """Warn about a token that will expire, if it can be neither renewed nor replaced."""
        lease = self.session.lease
        if lease is None or self.session.can_log_in:
            return []
        if lease.renewable and not self._renewal_error and not self._needs_renewal(lease):
            return []
        why = "reached its maximum life" if lease.renewable else "cannot be renewed"
        if self._renewal_error:
            why = f"was not renewed ({self._renewal_error})"
        reason = (
            f"the Vault token {why}; no leaf can be signed after {format_time(self._expiry(lease, now))}: "
            "set the configuration with a new Token, or use an AuthMethod"
        )
        return [("VaultTokenExpiring", reason)]

    async def _check_root(self) -> list[Problem]:
        path, refused = self.root.path, None
        try:
            pem = await self.root.default_pem()
        except ProviderRefused as exc:
            pem, refused = None, exc
        if pem is not None and pem.split() == self.chain.signer.split():
            return []
        active = describe(self.chain.root).id
        if pem is not None and self.chain.intermediates:
            reason = (
                f"the default issuer of {path} is not the one in use: run `caserver connect ca renew-intermediate` if it is "
                f"below the active root {active}, otherwise `caserver connect ca rotate`"
            )
            return [("VaultRootChanged", reason)]
        if pem is not None:
            reason = (
                f"the default issuer of {path} is not the active root {active}: run `caserver connect ca rotate` to use the "
                "new default, or make the active root the default"
            )
            return [("VaultRootChanged", reason)]
        problem = (await self.root.mount()).problem
        if not problem and refused is not None:
            return [("VaultRefused", refused.detail)]
        reason = (
            f"{problem or f'{path} has no default issuer'}, so the active root {active} can sign neither intermediates nor "
            "other roots: restore the engine, or rotate to another RootPKIPath with ForceWithoutCrossSigning = true before "
            "the intermediate expires"
        )
        return [("VaultRootChanged", reason)]

    async def _check_intermediate(self, now: datetime) -> list[Problem]:
        path, refused = self.intermediate.path, None
        try:
            pem = await self.intermediate.issuer_pem(self.issuer_id)
        except ProviderRefused as exc:
            pem, refused = None, exc
        if pem is None:
            return [await self._missing_issuer(refused)]
        expires = describe(self.intermediate_pem).not_after
        if expires - now.timestamp() > self.leaf_ttl:
            return []
        return [("VaultIntermediateExpiring", f"the intermediate at {path} expires at {format_time(expires)}")]

    async def _missing_issuer(self, refused: ProviderRefused | None) -> Problem:
        """Report the missing issuer; the authority creates a new intermediate for ``VaultIssuerMissing``."""
        mount = await self.intermediate.mount()
        if mount.problem and mount.presence is not Presence.FREE:
            remedy = "free the path, and a new intermediate is created; or set another IntermediatePKIPath"
            return "VaultMountChanged", f"{mount.problem}, so no leaf can be signed: {remedy}"
        if not mount.problem and refused is not None:
            return "VaultRefused", refused.detail
        problem = mount.problem or f"{mount.path} has no issuer {self.issuer_id}"
        return (
            "VaultIssuerMissing",
            f"{problem}; no leaf can be signed until a new intermediate is created, which is in progress",
        )

    def _expiry(self, lease: Lease, now: datetime) -> float:
        return now.timestamp() + lease.left(self.clock.monotonic())

    def _interval(self, lease: Lease | None) -> float:
        if lease is None:
            return HEALTHY_INTERVAL
        until_renewal = lease.left(self.clock.monotonic()) - self._token_life * _RENEW_AT
        return min(HEALTHY_INTERVAL, max(1.0, until_renewal))
