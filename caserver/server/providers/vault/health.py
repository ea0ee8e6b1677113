"""Health of the Vault provider in use: renews the token, and finds the faults that a trial signature cannot show.

If changed TLS files are not usable, the former ones stay in use, and the server reports ``VaultFilesRejected``.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime

from caserver.common.environment import Clock
from caserver.common.text.times import format_time
from caserver.errors import CaserverError, InvalidConfig, ProviderRefused, ProviderUnavailable
from caserver.health.faults import Fault
from caserver.pki.certificates import describe
from caserver.pki.given_chain import GivenChain
from caserver.server.providers.ports import Health
from caserver.server.providers.vault.diagnosis import diagnose
from caserver.server.providers.vault.pki_engine import PKIEngine
from caserver.server.providers.vault.session import VaultSession
from caserver.server.providers.vault.tokens import TokenKeeper

HEALTHY_INTERVAL = 5.0  # seconds; a check sends two small requests
PROBLEM_INTERVAL = 2.0  # seconds


async def reload_certificates(session: VaultSession) -> list[Fault]:
    """Use changed TLS files, or return why the former ones stay in use."""
    try:
        await session.reload_certificates()
    except InvalidConfig as exc:
        return [Fault("VaultFilesRejected", f"the changed TLS files for Vault are not used: {exc.detail}")]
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
    root_issuer_id: str = ""
    _token: TokenKeeper = field(init=False)

    def __post_init__(self) -> None:
        self._token = TokenKeeper(self.session, self.clock)

    async def check(self, now: datetime, *, was_signed: bool = False) -> Health:
        """Run one check. If the latest leaf ``was_signed``, the intermediate needs no diagnosis."""
        warnings: list[Fault] = []
        file_problems = await reload_certificates(self.session)
        try:
            problems = await self._check_token(now)
            if not any(fault.code == "VaultTokenRejected" for fault in problems):
                of_root, warnings = await self._check_root()
                is_proven = was_signed and not self.session.has_use_limit  # such a token makes no trials
                of_issuer = [] if is_proven else await diagnose(self.intermediate, self.issuer_id)
                problems += [*of_root, *(of_issuer or self._check_expiry(now))]
        except ProviderUnavailable as exc:
            problems = [Fault.of("VaultUnavailable", exc)]
        except InvalidConfig as exc:
            problems = [Fault.of("VaultMisconfigured", exc)]
        except CaserverError as exc:
            problems = [Fault.of("VaultRefused", exc)]
        problems = [*file_problems, *problems]
        expires = self._token.expires_at(now)
        renews_in = self._token.renews_in
        needs_person = any(fault.code in {"VaultTokenExpiring", "VaultTokenRejected"} for fault in problems)
        return Health(
            check_again_in=PROBLEM_INTERVAL if problems else min(HEALTHY_INTERVAL, max(1.0, renews_in)),
            problems=tuple(problems),
            token_expires_at=expires,
            issuer_missing=any(fault.code == "VaultIssuerMissing" for fault in problems),
            token_file=str(self.session.endpoint.token_file or ""),
            token_renews_at=None if expires is None or needs_person else now.timestamp() + renews_in,
            warnings=(*self._token.warnings, *warnings),
        )

    async def _check_token(self, now: datetime) -> list[Fault]:
        try:
            return await self._token.check(now)
        except ProviderRefused as exc:
            return [Fault.of("VaultTokenRejected", exc)]

    async def _check_root(self) -> tuple[list[Fault], list[Fault]]:
        """Return the problems of the root, and the warning that takes their place in the verdict."""
        try:
            pem = await self.root.default_pem()
        except ProviderRefused as exc:
            return [await self._without_default(exc.detail)], []
        if pem is None:
            return [await self._without_default()], []
        if pem.split() == self.chain.signer.split():
            return [], []
        is_kept = any(issuer.id == self.root_issuer_id and issuer.key_id for issuer in await self.root.issuers())
        reason = self._other_default(is_kept=is_kept)
        return [Fault("VaultRootChanged", reason)], [Fault("VaultRotationUnfinished", reason)] if is_kept else []

    def _other_default(self, *, is_kept: bool) -> str:
        """Return cause and remedy. ``is_kept``: the issuer in use still exists, with its key."""
        default = f"the default issuer of {self.root.path}"
        active = f"the active root {describe(self.chain.root).id}"
        rotate = f"`caserver rotate{'' if is_kept else ' -force-without-cross-signing'}`"
        if self.chain.intermediates:
            return (
                f"{default} is not the one in use{'' if is_kept else ', which is gone'}: "
                f"run `caserver roots renew-intermediate` if it is below {active}, otherwise {rotate}"
            )
        if is_kept:
            return (
                f"{default} is not {active}: run {rotate} to use the new default, or make the active root the default"
            )
        return (
            f"{default} is not {active}, which is gone: restore the engine, or run {rotate}, after which services reject "
            "new leaves until they have the new root"
        )

    async def _without_default(self, refusal: str = "") -> Fault:
        problem = (await self.root.mount()).problem
        if refusal and not problem:
            return Fault("VaultRefused", refusal)
        active = describe(self.chain.root).id
        return Fault(
            "VaultRootChanged",
            f"{problem or f'{self.root.path} has no default issuer'}, so the active root {active} can sign neither "
            "intermediates nor other roots: restore the engine, or rotate to a new default issuer or another RootPKIPath with "
            "ForceWithoutCrossSigning = true before the intermediate expires",
        )

    def _check_expiry(self, now: datetime) -> list[Fault]:
        expires = describe(self.intermediate_pem).not_after
        if expires - now.timestamp() > self.leaf_ttl:
            return []
        reason = f"the intermediate at {self.intermediate.path} expires at {format_time(expires)}"
        return [Fault("VaultIntermediateExpiring", reason)]
