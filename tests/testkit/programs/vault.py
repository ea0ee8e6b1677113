"""Vault providers on a real server."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import NameOID
from msgspec.structs import replace

from caserver.common.environment import SystemClock, SystemEntropy
from caserver.common.text.fields import Secret
from caserver.common.workers import ThreadWorkers
from caserver.pki.certificates import describe
from caserver.pki.csr import make_csr
from caserver.pki.keys import public_key_der
from caserver.server.ca_settings.configuration import CAConfiguration
from caserver.server.providers.ports import Backend, Prepared, Provider, ProviderFactory, SigningOrder
from caserver.server.providers.vault.factory import VaultFactory
from caserver.server.providers.vault.settings import VaultConfiguration, VaultLocal
from caserver.server.state.stored.model import CARoot, Effective, Index, RootID
from tests.testkit.keys import key_pem, private_key
from tests.testkit.programs.openbao import Server, unique
from tests.testkit.rigs.nodes import CLUSTER_ID, TRUST_DOMAIN

THREADS = 4
DAY = timedelta(days=1)


def now() -> datetime:
    return datetime.now(UTC).replace(microsecond=0)


@dataclass(slots=True)
class VaultLab:
    """One server, and the worker threads for its providers."""

    server: Server
    local: VaultLocal = field(default_factory=VaultLocal)
    threads: int = THREADS
    workers: ThreadWorkers = field(init=False)

    def __post_init__(self) -> None:
        self.workers = ThreadWorkers(self.threads)

    def factory(self) -> ProviderFactory:
        """Return a new factory, as a server has it."""
        return VaultFactory(
            self.local, clock=SystemClock(), entropy=SystemEntropy(), workers=self.workers, pool_size=self.threads
        )

    def configuration(
        self,
        *,
        root: str | None = None,
        intermediate: str | None = None,
        effective: Effective | None = None,
        **vault: Any,
    ) -> CAConfiguration:
        """Return a configuration for this server with its root token; unused paths unless given."""
        if not vault.keys() & {"token", "token_file", "auth_method"}:
            vault["token"] = Secret(self.server.token)
        vault.setdefault("address", self.server.address)
        wanted = VaultConfiguration(
            root_pki_path=root or unique("root"), intermediate_pki_path=intermediate or unique("intermediate"), **vault
        )
        return CAConfiguration(provider="vault", given={}, effective=effective or Effective(), settings=wanted)

    def provider(self, configuration: CAConfiguration, root: CARoot | None = None) -> Provider:
        """Return a provider as a leader builds it: for a new configuration, or for ``root``."""
        return self.factory().build(
            configuration, trust_domain=TRUST_DOMAIN, cluster_id=CLUSTER_ID, root=root, signing_key=None
        )

    async def clean_up(self, configuration: CAConfiguration, *epochs: int, keep: Backend | None = None) -> None:
        """Remove the leftovers of the epochs."""
        cleanup = self.factory().cleanup
        assert cleanup is not None
        for epoch in epochs:
            await cleanup.remove(configuration, cluster_id=CLUSTER_ID, epoch=epoch, keep=keep)

    def close(self) -> None:
        self.workers.close()


def listed(prepared: Prepared, *, provider: str = "vault") -> CARoot:
    """Return the root as the replicated state contains it after ``prepare``."""
    facts = describe(prepared.root_pem)
    signer = describe(prepared.intermediates[0]) if prepared.intermediates else facts
    return CARoot(
        id=RootID(facts.id),
        name="",
        pem=prepared.root_pem,
        serial=facts.serial,
        not_before=facts.not_before,
        not_after=facts.not_after,
        key_type=facts.key_type,
        key_bits=facts.key_bits,
        signing_key_id=signer.signing_key_id,
        provider=provider,
        intermediates=prepared.intermediates,
        sealed_key=None,
        active=True,
        create_index=Index(1),
        modify_index=Index(1),
        backend=tuple(sorted(prepared.backend.items())),
    )


def order(*, service: str = "web", serial: int = 0, ttl: int = 3600, key: str = "ec-256-b") -> SigningOrder:
    """Return an order for a leaf."""
    uri = f"spiffe://{TRUST_DOMAIN}/ns/default/dc/dc1/svc/{service}"
    at = int(now().timestamp())
    return SigningOrder(
        serial=serial,
        spiffe_uri=uri,
        public_key=public_key_der(private_key(key).public_key()),
        csr_pem=make_csr(private_key(key), uri),
        not_before=at - 60,
        not_after=at - 60 + ttl,
    )


def with_vault(configuration: CAConfiguration, **changes: Any) -> CAConfiguration:
    """Change Vault settings of a configuration."""
    return replace(configuration, settings=replace(configuration.settings, **changes))


def path_of(configuration: CAConfiguration) -> tuple[str, str]:
    """Return root path and intermediate path."""
    return configuration.settings.root_pki_path, configuration.settings.intermediate_pki_path


def own_root(
    *,
    key: str = "ec-256",
    path_length: int | None = None,
    ca: bool = True,
    begins: timedelta = -DAY,
    ends: timedelta = 365 * DAY,
) -> str:
    """Create a root as openssl does: its name has several parts, in UTF-8."""
    private = private_key(key)
    parts = ((NameOID.COUNTRY_NAME, "DE"), (NameOID.ORGANIZATION_NAME, "Örg"), (NameOID.COMMON_NAME, unique("My Root")))
    name = x509.Name([x509.NameAttribute(oid, value) for oid, value in parts])
    builder = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(private.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now() + begins)
        .not_valid_after(now() + ends)
        .add_extension(x509.BasicConstraints(ca, path_length), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(private.public_key()), critical=False)
    )
    return builder.sign(private, hashes.SHA256()).public_bytes(Encoding.PEM).decode()


def imported(server: Server, certificate: str, *, key: str = "ec-256") -> str:
    """Mount an engine, import a certificate with its key, and return the path."""
    path = server.mount(unique("imported"))
    server.ask("POST", f"{path}/issuers/import/bundle", {"pem_bundle": certificate + key_pem(key)})
    return path


def sign_into(server, path, company, *above, **terms):
    """Create an intermediate in Vault, and make it the default issuer."""
    csr = server.ask(
        "POST", f"{path}/intermediate/generate/internal", {"common_name": unique("Mesh"), "key_type": "ec"}
    )["csr"]
    signed = company.sign(csr, **terms)
    answer = server.ask("POST", f"{path}/intermediate/set-signed", {"certificate": "".join((signed, *above))})
    (issuer,) = (issuer for issuer, key in answer["mapping"].items() if key)
    server.ask("POST", f"{path}/config/issuers", {"default": issuer})
    return signed
