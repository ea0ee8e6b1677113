"""Health of the Vault provider in use: renews the token, and finds the faults that a trial signature cannot show.

If changed TLS files are not usable, the former ones stay in use, and the server reports ``VaultFilesRejected``.
"""

from __future__ import annotations

import shlex
from dataclasses import dataclass, field
from datetime import datetime

from caserver.common.environment import Clock
from caserver.common.text.times import format_time
from caserver.errors import CaserverError, InvalidConfig, ProviderRefused, ProviderUnavailable
from caserver.health.faults import Fault
from caserver.pki.certificates import describe
from caserver.pki.given_chain import GivenChain
from caserver.remedies import Remedy, outside, run
from caserver.server.providers.ports import Health
from caserver.server.providers.vault.diagnosis import RENEW, diagnose
from caserver.server.providers.vault.outages import NotVault
from caserver.server.providers.vault.pki_engine import PKIEngine
from caserver.server.providers.vault.session import VaultSession
from caserver.server.providers.vault.tokens import TokenKeeper

HEALTHY_INTERVAL = 5.0  # seconds; a check sends two small requests
PROBLEM_INTERVAL = 2.0  # seconds
_FORCED = "rotate -force-without-cross-signing"
_NEW_ROOT = run(_FORCED, to="generate a self-signed root (unless you first put another issuer of your own there)")
_NEW_ROOT_ELSEWHERE = outside("give another RootPKIPath to `caserver config set -force-without-cross-signing`")


async def reload_certificates(session: VaultSession) -> list[Fault]:
    """Use changed TLS files, or return why the former ones stay in use."""
    try:
        await session.reload_certificates()
    except InvalidConfig as exc:
        return [Fault.of("VaultFilesRejected", exc, "the changed TLS files for Vault are not used")]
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
        of_root: list[Fault] = []
        file_problems = await reload_certificates(self.session)
        try:
            problems = await self._check_token(now)
            if not any(fault.code == "VaultTokenRejected" for fault in problems):
                of_root, warnings = await self._check_root()
                is_proven = was_signed and not self.session.has_use_limit  # such a token makes no trials
                of_issuer = [] if is_proven else await diagnose(self.intermediate, self.issuer_id)
                problems += [*of_root, *(of_issuer or self._check_expiry(now))]
        except (ProviderUnavailable, NotVault) as exc:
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
            has_root=not of_root or bool(warnings),
            token_file=str(self.session.endpoint.token_file or ""),
            logs_in=self.session.endpoint.login is not None,
            token_renews_at=None if expires is None or needs_person else now.timestamp() + renews_in,
            warnings=(*self._token.warnings, *warnings),
        )

    async def _check_token(self, now: datetime) -> list[Fault]:
        try:
            faults = await self._token.check(now)
        except NotVault:
            raise
        except ProviderRefused as exc:
            faults = [Fault.of("VaultTokenRejected", exc)]
        if self.session.source.is_shared or self.session.endpoint.login:
            return faults
        return [each._replace(reason=f"on the leader, {each.reason}") for each in faults]  # each server has its own

    async def _check_root(self) -> tuple[list[Fault], list[Fault]]:
        """Return the faults of the root, and the warning that takes their place in the verdict."""
        try:
            pem = await self.root.default_pem()
        except ProviderRefused as exc:
            return [await self._without_default(exc)], []
        if pem is None:
            return [await self._without_default()], []
        if pem.split() == self.chain.signer.split():
            return [], []
        is_kept = await self._is_kept()
        used = "the one in use" if self.chain.intermediates else f"the active root {describe(self.chain.root).id}"
        reason = f"the default issuer of {self.root.path} is not {used}{'' if is_kept else ', which is gone'}"
        fault = Fault("VaultRootChanged", reason, await self._for_other_default(is_kept=is_kept))
        return [fault], [fault._replace(code="VaultRotationUnfinished")] if is_kept else []

    async def _is_kept(self) -> bool:
        """Return whether the issuer in use still exists, with its key."""
        return any(issuer.id == self.root_issuer_id and issuer.key_id for issuer in await self.root.issuers())

    async def _for_other_default(self, *, is_kept: bool) -> Remedy:
        above = await self.root.default_chain() if self.chain.intermediates else ""
        is_successor = "".join(self.chain.root.split()) in "".join(above.split())
        if not is_kept and not is_successor:
            return self._restore(run(_FORCED))
        use = run("roots renew-intermediate" if is_successor else "rotate", to="use the new default")
        return use.otherwise(self._make_default(), "if the new default is a mistake") if is_kept else use

    def _make_default(self) -> Remedy:
        namespace = [f"-namespace={self.root.namespace}"] if self.root.namespace else []
        words = ["vault", "write", *namespace, f"{self.root.path}/config/issuers", f"default={self.root_issuer_id}"]
        return outside(f"make the issuer in use the default, with `{shlex.join(words)}`")

    def _restore(self, override: Remedy) -> Remedy:
        condition = "only if its key is lost for good, and services may reject new leaves until they have the new root"
        restore = outside(f"restore the engine {self.root.full_path} in Vault, with the issuer in use")
        return restore.otherwise(override, condition)

    async def _without_default(self, refusal: ProviderRefused | None = None) -> Fault:
        mount = await self.root.mount()
        problem = mount.problem
        if refusal and not problem:
            return Fault.of("VaultRefused", refusal)
        cause = problem or f"{self.root.path} has no default issuer"
        if not problem and await self._is_kept():
            return Fault("VaultRootChanged", cause, self._make_default())
        effect = f"the active root {describe(self.chain.root).id} can sign neither intermediates nor other roots"
        is_taken = bool(mount.kind) and not mount.is_pki
        remedy = self._restore(_NEW_ROOT_ELSEWHERE if is_taken else _NEW_ROOT)
        return Fault("VaultRootChanged", f"{cause}, so {effect}", remedy)

    def _check_expiry(self, now: datetime) -> list[Fault]:
        expires = describe(self.intermediate_pem).not_after
        if expires - now.timestamp() > self.leaf_ttl:
            return []
        reason, remedy = f"the intermediate at {self.intermediate.path} expires at {format_time(expires)}", RENEW
        if describe(self.chain.signer).not_after - now.timestamp() <= self.leaf_ttl:  # a renewal would gain nothing
            reason += f", and its issuer at {self.root.path} does not outlive a new leaf either"
            new = outside(f"create an issuer with a longer life in the engine {self.root.full_path}, as its default")
            remedy = new.then(RENEW if self.chain.intermediates else run("rotate"))
        return [Fault("VaultIntermediateExpiring", reason, remedy)]
