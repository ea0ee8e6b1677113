"""Fake of an external provider: a server with roots and intermediates at paths.

All nodes of a test share one ``FakeVault``. It outlives them and can be down. Its providers choose serial numbers and validity,
sign only CSRs, and find the issuers of a former leader.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from functools import cache

from cryptography import x509

from caserver.common.environment import Clock
from caserver.common.key_types import PrivateKey
from caserver.common.notes import Note
from caserver.errors import CaserverError, InvalidConfig, ProviderRefused, ProviderUnavailable
from caserver.health.faults import Fault
from caserver.pki import certificates
from caserver.pki.certificates import LeafTemplate, describe, make_root, make_root_csr
from caserver.pki.keys import public_key_der
from caserver.pki.leaf_der import LeafSigner
from caserver.server.ca_settings.configuration import CAConfiguration
from caserver.server.providers.ports import (
    Backend,
    Health,
    Inspection,
    Leftovers,
    Prepared,
    Provider,
    ProviderFactory,
    SignedLeaf,
    SigningOrder,
    TrialResult,
)
from caserver.server.providers.vault import naming
from caserver.server.providers.vault.settings import VaultConfiguration, VaultLocal
from caserver.server.state.stored.model import CARoot, RootID
from tests.testkit.builders.formats import FORMATS
from tests.testkit.doubles.controlled_providers import FakeFactory
from tests.testkit.doubles.fakes import SeededEntropy

BACKDATED = 30  # seconds, as the real one
Pair = tuple[PrivateKey, str]  # key and certificate (PEM)


@cache
def key_for(name: str) -> PrivateKey:
    """Return the same key for the same name."""
    return SeededEntropy(sum(ord(letter) << index for index, letter in enumerate(name))).private_key("ec", 256)


@dataclass
class FakeVault:
    """The server; everything at its paths outlives the leaders."""

    clock: Clock
    roots: dict[str, list[Pair]] = field(default_factory=dict)  # the last one is the default
    signers: dict[str, dict[int, Pair]] = field(default_factory=dict)  # path -> epoch -> issuer
    cleaned_for: set[str] = field(default_factory=set)  # cluster IDs; the real one finds its keys by them
    revoked: set[str] = field(default_factory=set)  # tokens that can no longer clean up
    operator_mounts: set[str] = field(default_factory=set)  # intermediate paths that an operator mounted
    down: CaserverError | None = None
    problems: tuple[tuple[str, str], ...] = ()
    token_expires_at: float | None = None
    token_renews_at: float | None = None
    intermediate_life: timedelta | None = None  # overrides the configuration
    chain: tuple[str, ...] = ()  # PEM of the CAs between a new intermediate and the root
    latency: float = 0.0  # seconds of every request
    step: Callable[[str], None] = lambda _: None  # called before and after every side effect
    hang: asyncio.Event | None = None  # if set, every request waits for it
    serials: int = 1000
    signed: list[int] = field(default_factory=list)  # serials
    trials: list[int] = field(default_factory=list)  # serials of trial leaves, which nobody gets

    def factory(self) -> ProviderFactory:
        """Return a factory that reads configurations like the real one."""
        return FakeFactory(FORMATS["vault"], self.build, self)

    def build(self, configuration, *, trust_domain, cluster_id, root, signing_key) -> Provider:
        return FakeVaultProvider(self, configuration, trust_domain, root)

    def leftovers(self, configuration: CAConfiguration, *, cluster_id: str, epoch: int) -> Leftovers:
        return naming.leftovers(VaultLocal(), configuration.settings, cluster_id=cluster_id, epoch=epoch)

    async def is_home_of(
        self, configuration: CAConfiguration, *, cluster_id: str, epoch: int, backend: Backend
    ) -> bool:
        await self.reached("look for leftovers")
        return False  # another address stands for another Vault

    async def remove(
        self, configuration: CAConfiguration, *, cluster_id: str, epoch: int, keep: Backend | None
    ) -> None:
        path, token = configuration.settings.intermediate_pki_path, configuration.settings.token
        await self.reached("clean up")
        self.cleaned_for.add(cluster_id)
        if token is not None and token.reveal() in self.revoked:
            raise ProviderRefused("permission denied")
        epochs = self.signers.get(path)
        if epochs is None:
            return
        assert keep is None or (keep.get("path"), keep.get("epoch")) != (path, str(epoch)), "the active issuer"
        epochs.pop(epoch, None)
        if not epochs and path not in self.operator_mounts and (keep is None or keep.get("path") != path):
            del self.signers[path]

    async def reached(self, action: str) -> None:
        """Receive one request; ProviderUnavailable while the server is down."""
        self.step(f"vault {action}")
        await asyncio.sleep(self.latency)
        if self.hang is not None:
            await self.hang.wait()
        if self.down is not None:
            raise self.down

    def new_root(self, path: str, trust_domain: str) -> str:
        """Create another default root at a path and return it (PEM)."""
        roots = self.roots.setdefault(path, [])
        key, now = key_for(f"root {path} {len(roots)}"), self.clock.now().replace(microsecond=0)
        pem = make_root(
            key,
            trust_domain=trust_domain,
            common_name=f"{path} {len(roots)}",
            serial=self.serial(),
            not_before=now - timedelta(seconds=BACKDATED),
            not_after=now + timedelta(days=3650),
        )
        roots.append((key, pem))
        return pem

    def serial(self) -> int:
        self.serials += 1
        return self.serials

    @property
    def issuers(self) -> set[tuple[str, int]]:
        """All issuers of the cluster as (path, epoch)."""
        return {(path, epoch) for path, epochs in self.signers.items() for epoch in epochs}


class FakeVaultProvider:
    """Provider of one configuration."""

    def __init__(
        self, server: FakeVault, configuration: CAConfiguration, trust_domain: str, root: CARoot | None
    ) -> None:
        self._server = server
        self._configuration = configuration
        self._vault: VaultConfiguration = configuration.settings
        self._trust_domain = trust_domain
        self._root: Pair | None = None if root is None else self._pair_of(root.pem)
        backend = {} if root is None else dict(root.backend)
        self._at = (backend.get("path", ""), int(backend.get("epoch", "0")))
        self._signer: Pair | None = server.signers.get(self._at[0], {}).get(self._at[1])

    async def inspect(self) -> Inspection:
        await self._server.reached("inspect")
        token = self._vault.token
        if token is None or token.reveal() == "bad":
            raise InvalidConfig("error configuring provider: the Vault token was refused")
        roots = self._server.roots.get(self._vault.root_pki_path)
        if not roots:
            return Inspection(None, None, needs=("generate",))
        pem = roots[-1][1]
        return Inspection(RootID(describe(pem).id), pem, needs=("sign",))

    async def prepare(self, *, now: datetime, epoch: int) -> Prepared:
        server, path = self._server, self._vault.intermediate_pki_path
        if self._root is None:
            await server.reached("read root")
            if not server.roots.get(self._vault.root_pki_path):
                await server.reached("generate root")
                server.new_root(self._vault.root_pki_path, self._trust_domain)
                server.step("vault generated root")
            self._root = server.roots[self._vault.root_pki_path][-1]
        await server.reached("mount")
        epochs = server.signers.setdefault(path, {})
        server.step("vault mounted")
        if epoch not in epochs:
            await server.reached("make intermediate")
            epochs[epoch] = self._intermediate(epoch)
            server.step("vault made intermediate")
        self._at, self._signer = (path, epoch), epochs[epoch]
        return Prepared(
            root_pem=self._root[1],
            signing_key=None,
            intermediates=(self._signer[1],),
            warnings=() if server.intermediate_life is None else (Note.other("the intermediate was clamped"),),
            backend={"path": path, "epoch": str(epoch)},
            root_csr=make_root_csr(self._root[1], self._root[0]),
            chain=server.chain,
        )

    async def sign_leaves(self, orders: Sequence[SigningOrder]) -> Sequence[SignedLeaf | CaserverError]:
        await self._server.reached("sign")
        return [self._sign(order) for order in orders]

    async def cross_sign(
        self, certificate_pem: str, *, csr_pem: str | None, serial: int, not_before: datetime, not_after: datetime
    ) -> str:
        await self._server.reached("cross-sign")
        if self._root is None:
            raise ProviderRefused("there is no root")
        if csr_pem is not None:  # an external root has none
            wanted = certificates.load_certificate(certificate_pem).public_key()
            assert public_key_der(wanted) == public_key_der(x509.load_pem_x509_csr(csr_pem.encode()).public_key())
        return self._certified(certificate_pem, self._root, until=not_after)

    async def check_health(self, now: datetime) -> Health:
        await self._server.reached("check health")
        path, epoch = self._at
        missing = epoch not in self._server.signers.get(path, {})
        problems = (*self._server.problems, *((Fault("issuer-missing", "deleted"),) if missing else ()))
        return Health(30.0, problems, self._server.token_expires_at, missing, self._server.token_renews_at)

    async def run_trial(self, sign):
        await sign()
        return TrialResult()

    async def check_credentials(self, now):
        await self._server.reached("check credentials")
        return TrialResult()

    def _pair_of(self, pem: str) -> Pair | None:
        return next((pair for pairs in self._server.roots.values() for pair in pairs if pair[1] == pem), None)

    def _intermediate(self, epoch: int) -> Pair:
        assert self._root is not None
        server, now = self._server, self._server.clock.now().replace(microsecond=0)
        key = key_for(f"{self._vault.intermediate_pki_path} {epoch}")
        life = server.intermediate_life or timedelta(seconds=self._configuration.effective.intermediate_ttl)
        request = make_root(
            key,
            trust_domain=self._trust_domain,
            common_name=f"intermediate {epoch}",
            serial=1,
            not_before=now - timedelta(seconds=BACKDATED),
            not_after=now + life,
        )
        return key, self._certified(request, self._root, until=now + life)

    def _certified(self, pem: str, root: Pair, *, until: datetime) -> str:
        now = self._server.clock.now().replace(microsecond=0)
        return certificates.cross_sign(
            pem,
            issuer_pem=root[1],
            issuer_key=root[0],
            serial=self._server.serial(),
            not_before=now - timedelta(seconds=BACKDATED),
            not_after=until,
        )

    def _sign(self, order: SigningOrder) -> SignedLeaf | CaserverError:
        assert order.serial == 0
        path, epoch = self._at
        if self._signer is None or epoch not in self._server.signers.get(path, {}):
            return ProviderUnavailable("the issuer is gone")
        request = x509.load_pem_x509_csr(order.csr_pem.encode())
        serial = self._server.serial()
        template = LeafTemplate(
            spiffe_uri=order.spiffe_uri,
            public_key=public_key_der(request.public_key()),
            serial=serial,
            not_before=int(self._server.clock.now().timestamp()) - BACKDATED,
            not_after=order.not_after,
            dns_names=order.dns_names,
            ip_addresses=order.ip_addresses,
            common_name=order.common_name,
        )
        (self._server.trials if order.spiffe_uri.endswith("/caserver/trial") else self._server.signed).append(serial)
        return SignedLeaf(LeafSigner(self._signer[1], self._signer[0]).sign(template), serial)
