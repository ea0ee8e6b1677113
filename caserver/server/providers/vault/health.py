"""Health of the Vault provider in use: renews the token, and reports changed engines, issuers and files.

If changed TLS files are not usable, the former ones stay in use, and the server reports ``VaultFilesRejected``.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime

from caserver.common.environment import Clock
from caserver.common.text.times import format_time
from caserver.errors import CaserverError, InvalidConfig, ProviderRefused, ProviderUnavailable
from caserver.pki.certificates import describe
from caserver.pki.given_chain import GivenChain
from caserver.server.providers.ports import Health, Problem
from caserver.server.providers.vault.pki_engine import PKIEngine, Presence
from caserver.server.providers.vault.session import VaultSession
from caserver.server.providers.vault.tokens import TokenKeeper

HEALTHY_INTERVAL = 5.0  # seconds; a check sends three small requests
PROBLEM_INTERVAL = 2.0  # seconds


async def reload_certificates(session: VaultSession) -> list[Problem]:
    """Use changed TLS files, or return why the former ones stay in use."""
    try:
        await session.reload_certificates()
    except InvalidConfig as exc:
        return [("VaultFilesRejected", f"the changed TLS files for Vault are not used: {exc.detail}")]
    return []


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
    _token: TokenKeeper = field(init=False)

    def __post_init__(self) -> None:
        self._token = TokenKeeper(self.session, self.clock)

    async def check(self, now: datetime) -> Health:
        """Run one check."""
        file_problems = await reload_certificates(self.session)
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
        expires = self._token.expires_at(now)
        renews_in = self._token.renews_in
        needs_person = any(code in {"VaultTokenExpiring", "VaultTokenRejected"} for code, _ in problems)
        return Health(
            check_again_in=PROBLEM_INTERVAL if problems else min(HEALTHY_INTERVAL, max(1.0, renews_in)),
            problems=tuple(problems),
            token_expires_at=expires,
            issuer_missing=any(code == "VaultIssuerMissing" for code, _ in problems),
            token_file=str(self.session.endpoint.token_file or ""),
            token_renews_at=None if expires is None or needs_person else now.timestamp() + renews_in,
            warnings=self._token.warnings,
        )

    async def _check_token(self, now: datetime) -> list[Problem]:
        try:
            return await self._token.check(now)
        except ProviderRefused as exc:
            return [("VaultTokenRejected", exc.detail)]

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
