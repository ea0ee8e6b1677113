"""Provider whose root and intermediate keys live in two PKI engines of a Vault (or OpenBao) server.

Step 9 of a leaf: sign the leaves.

At ``RootPKIPath``, an existing root or intermediate is used, or a root is generated; caserver never replaces it. At ``IntermediatePKIPath``, caserver
creates its own issuer for each epoch and signs leaves with it, so other issuers and roles can share the engine. Each step first
looks for the result of an earlier attempt, because the leader can change at any time.

A change of ``IntermediatePKIPath``, ``IntermediateCertTTL``, ``LeafDNSNames`` or the key type creates a new intermediate below
the same root. A change of the token, a TLS setting, a limit or ``LeafCertTTL`` is only stored, and so is an ``Address`` at
which the intermediate signs. An intermediate never outlives its root, and is renewed at half of its lifetime.

The role allows only names below ``LeafDNSNames``. A grant of another name or an IP address widens it to all names except
wildcards.
"""

from __future__ import annotations

import asyncio
import hashlib
import re
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from functools import cached_property

from msgspec import Struct

from caserver.common.environment import Clock, Entropy, Workers
from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.common.text.fields import Fault, fault_text
from caserver.errors import CaserverError, InvalidConfig, ProviderRefused, ProviderUnavailable
from caserver.health.faults import Fault as HealthFault
from caserver.pki.certificates import (
    describe,
    intermediate_common_name,
    is_issued_by,
    load_certificate,
    read_first,
    root_common_name,
)
from caserver.pki.given_chain import GivenChain
from caserver.pki.spiffe import signing_uri
from caserver.server.ca_settings.configuration import CAConfiguration
from caserver.server.providers.ports import Backend, Health, Inspection, Prepared, SignedLeaf, SigningOrder, TrialResult
from caserver.server.providers.vault import naming, permissions, tokens
from caserver.server.providers.vault.cross_signing import cross_sign, make_root_csr, make_template
from caserver.server.providers.vault.health import PROBLEM_INTERVAL, HealthCheck
from caserver.server.providers.vault.mount_checks import check_lifetime, path_faults
from caserver.server.providers.vault.pki_engine import (
    Mount,
    PKIEngine,
    Presence,
    VaultIssuer,
    intermediate_engine,
    is_outside_role,
    root_engine,
)
from caserver.server.providers.vault.root_checks import default_chain, expiry_warnings
from caserver.server.providers.vault.session import HEALTH_PATH, Sessions, VaultSession
from caserver.server.providers.vault.settings import VaultConfiguration
from caserver.server.providers.vault.trials import VaultTrials
from caserver.server.state.stored.model import CARoot, RootID
from caserver.server.state.views.lineage import lineage

SIGNING_DEADLINE = 4.5  # seconds; the authority drops a leaf that takes longer


@dataclass(frozen=True, slots=True)
class _Issuers:
    """The CA at ``RootPKIPath`` and the intermediate in use, with their IDs in Vault."""

    chain: GivenChain
    intermediate_pem: str = field(repr=False)
    root_issuer: str
    issuer: str
    key: str
    role: str


class _Survey(Struct, frozen=True):
    """Mounts at both paths, and the existing CA to use."""

    root: Mount
    intermediate: Mount
    chain: GivenChain | None
    warnings: tuple[Note, ...]


class VaultProvider:
    """Signs through a Vault server."""

    def __init__(
        self,
        configuration: CAConfiguration,
        vault: VaultConfiguration,
        *,
        trust_domain: str,
        cluster_id: str,
        sessions: Sessions,
        clock: Clock,
        entropy: Entropy,
        workers: Workers,
        root: CARoot | None,
    ) -> None:
        self._configuration = configuration
        self._trust_domain, self._cluster_id = trust_domain, cluster_id
        self._sessions = sessions
        self._clock, self._entropy, self._workers = clock, entropy, workers
        self._vault = vault
        self._issuers = None if root is None else _issuers_of(root)
        self._health: HealthCheck | None = None

    async def inspect(self) -> Inspection:
        """Find the root, and check token, paths and permissions without writing anything."""
        paths = (self._root_engine.full_path, self._intermediate_engine.full_path)
        async with tokens.checked_token(self._session, paths):
            survey = await self._survey()
            needed = self._permissions(
                survey.intermediate, mount_root=survey.root.presence is Presence.FREE, generate=survey.chain is None
            )
            await permissions.require(self._session, needed)
        chain = survey.chain
        pem = None if chain is None else chain.root
        is_new = self._issuers is None  # only a new cluster asks who else has used the paths
        keys = await self._intermediate_engine.keys() if is_new and survey.intermediate.is_pki else {}
        roots = await self._root_engine.issuers() if is_new and chain else ()
        prefix = naming.cluster_prefix(self._cluster_id)
        return Inspection(
            root_id=None if pem is None else RootID(describe(pem).id),
            root_pem=pem,
            warnings=(
                *tokens.change_warnings(self._session, self._clock.now()),
                *survey.warnings,
                *(self._expiry_warnings(chain, survey.root, self._clock.now()) if chain else ()),
            ),
            chain=chain.intermediates if chain else (),
            others=chain.others if chain else (),
            needs=tuple(each.policy_line for each in needed),
            own_keys=tuple(name for name in keys if name.startswith(prefix)),
            made_root=any(each.name.startswith(prefix) for each in roots),
        )

    async def prepare(self, *, now: datetime, epoch: int) -> Prepared:
        """Create the root if there is none, and the intermediate for ``epoch``."""
        survey = await self._survey()
        chain = survey.chain or GivenChain(await self._create_root(survey, epoch))
        root_pem = chain.signer
        root = await self._root_engine.issuer_of(root_pem)
        if root is None:
            raise ProviderRefused(f"the root was deleted from {_shown(self._root_engine)}")
        pem, issuer = await self._find_or_create_intermediate(survey, root_pem, root, now=now, epoch=epoch)
        role = naming.epoch_name(self._cluster_id, epoch)
        await self._write_role(role, pem, self._configuration.effective.leaf_domains, now)
        is_new = self._issuers is None
        self._issuers = _Issuers(chain, pem, root.id, issuer.id, issuer.key_id, role)
        return Prepared(
            root_pem=chain.root,
            chain=chain.intermediates,
            others=chain.others,
            signing_key=None,
            intermediates=(pem,),
            warnings=self._expiry_warnings(chain, survey.root, now),
            backend=self._backend(self._issuers),
            root_csr=await make_root_csr(self._root_engine, root, root_pem)
            if is_new and not chain.intermediates
            else None,
        )

    async def sign_leaves(self, orders: Sequence[SigningOrder]) -> Sequence[SignedLeaf | CaserverError]:
        """Sign each leaf with one request; the pool of connections limits the requests at the same time.

        The role stays narrow until Vault refuses a granted name. So it does not matter which leader or release wrote it.
        """
        results = await asyncio.gather(*map(self._sign_leaf, orders))
        refused = [order for order, each in zip(orders, results, strict=True) if is_outside_role(each)]
        if not refused:
            return results
        issuers = self._require_issuers()
        try:
            await self._write_role(issuers.role, issuers.intermediate_pem, None, self._clock.now())
        except CaserverError as exc:
            return [exc if is_outside_role(each) else each for each in results]
        again = iter(await asyncio.gather(*map(self._sign_leaf, refused)))
        return [next(again) if is_outside_role(each) else each for each in results]

    async def cross_sign(
        self, certificate_pem: str, *, csr_pem: str | None, serial: int, not_before: datetime, not_after: datetime
    ) -> str:
        """Sign another root with the key of this root; for a CSR, Vault chooses serial number and start."""
        issuers = self._require_issuers()
        issuer = load_certificate(issuers.chain.signer)
        starts, ends = max(not_before, issuer.not_valid_before_utc), min(not_after, issuer.not_valid_after_utc)
        template = await self._workers.run(make_template, certificate_pem, self._entropy, serial, starts, ends)
        return await cross_sign(self._root_engine, issuers.root_issuer, issuers.chain.signer, template, csr_pem=csr_pem)

    async def check_health(self, now: datetime) -> Health:
        """Renew the token if necessary, check the root, and look for the cause of a failed signature."""
        issuers = self._require_issuers()
        if self._health is None:
            try:
                session = self._session
            except InvalidConfig as exc:
                return Health(check_again_in=PROBLEM_INTERVAL, problems=(HealthFault.of("VaultMisconfigured", exc),))
            self._health = HealthCheck(
                session,
                clock=self._clock,
                root=self._root_engine,
                root_issuer_id=issuers.root_issuer,
                chain=issuers.chain,
                intermediate=self._intermediate_engine,
                issuer_id=issuers.issuer,
                intermediate_pem=issuers.intermediate_pem,
                leaf_ttl=self._configuration.effective.leaf_ttl,
            )
        return await self._health.check(now, was_signed=self._trials.was_signed)

    async def run_trial(self, sign: Callable[[], Awaitable[None]]) -> TrialResult:
        """Call ``sign``, unless the token has a limited number of uses."""
        return await self._trials.sign(sign, self._renewal_permissions)

    async def check_credentials(self, now: datetime) -> TrialResult:
        """Ask Vault whether the token of this server may sign leaves."""
        return await self._trials.check_credentials(now)

    @cached_property
    def _trials(self) -> VaultTrials:
        issuers = self._require_issuers()
        return VaultTrials(self._intermediate_engine, issuer_id=issuers.issuer, role=issuers.role, clock=self._clock)

    @cached_property
    def _session(self) -> VaultSession:
        return self._sessions.get(self._vault)

    @property
    def _root_engine(self) -> PKIEngine:
        return root_engine(self._session, self._vault)

    @property
    def _intermediate_engine(self) -> PKIEngine:
        return intermediate_engine(self._session, self._vault)

    def _require_issuers(self) -> _Issuers:
        if self._issuers is None:
            raise ProviderUnavailable("the Vault provider has no issuer yet; set the configuration again")
        return self._issuers

    async def _write_role(self, role: str, issuer_pem: str, domains: Sequence[str] | None, now: datetime) -> None:
        age = now.timestamp() - describe(issuer_pem).not_before
        await self._intermediate_engine.write_role(
            role, trust_domain=self._trust_domain, domains=domains, issuer_age=age
        )

    async def _sign_leaf(self, order: SigningOrder) -> SignedLeaf | CaserverError:
        try:
            issuers = self._require_issuers()
            pem = await self._intermediate_engine.sign_leaf(
                issuers.issuer, issuers.role, order, deadline=SIGNING_DEADLINE
            )
            serial = read_first(pem).serial_number
        except InvalidConfig as exc:  # a file or variable of this server, so not the fault of the caller
            return ProviderUnavailable.like(exc, "this server cannot use Vault")
        except CaserverError as exc:
            if self._issuers is not None:
                self._trials.note_leaf(exc)
            return exc
        except ValueError:
            return ProviderUnavailable("Vault returned no readable certificate")
        self._trials.note_leaf(None)
        return SignedLeaf(pem, serial)

    async def _survey(self) -> _Survey:
        """Look at both paths; InvalidConfig with every fault."""
        root, intermediate = self._root_engine, self._intermediate_engine
        server = (await self._session.call("get", HEALTH_PATH, namespace="")).data
        _require_version(str(server.get("version")), self._session.endpoint.address)
        root_mount, intermediate_mount = await asyncio.gather(root.mount(), intermediate.mount())
        if Presence.HIDDEN in {root_mount.presence, intermediate_mount.presence} and await self._session.try_log_in():
            root_mount, intermediate_mount = await asyncio.gather(root.mount(), intermediate.mount())
        faults = [
            *await path_faults("RootPKIPath", root, root_mount, beside=intermediate),
            *await path_faults("IntermediatePKIPath", intermediate, intermediate_mount, beside=root),
        ]
        ignores_namespaces = server.get("enterprise") is False  # HashiCorp's community edition
        if root.full_path == intermediate.full_path or (ignores_namespaces and root.path == intermediate.path):
            # Cleaning up an intermediate there would delete the key of the root.
            faults.append(Fault("IntermediatePKIPath", "is the same engine as RootPKIPath", "set another path"))
        warnings: tuple[Note, ...] = ()
        chain, root_faults = await self._default() if root_mount.is_pki else (None, [])
        if self._issuers is not None:  # a root in use stays; check_health reports changes
            held = self._issuers.chain
            warnings = tuple(
                Note(NoteCode.VAULT_INTERMEDIATE_STAYS, f"the intermediate in use stays: {each}", reason=str(each))
                for each in root_faults
                if held.intermediates
            )
            root_faults = []
            is_successor = chain and held.intermediates and describe(chain.root).id == describe(held.root).id
            chain = chain if is_successor else held
        elif root_mount.is_pki and chain is None and not root_faults:
            root_faults, warnings = await check_lifetime(root, root_mount, self._configuration.effective.root_ttl)
        if Presence.HIDDEN in {root_mount.presence, intermediate_mount.presence}:
            raise permissions.LacksPermission(fault_text([*faults, *root_faults]))
        if faults or root_faults:
            raise InvalidConfig(fault_text([*faults, *root_faults]))
        return _Survey(root_mount, intermediate_mount, chain, warnings)

    async def _default(self) -> tuple[GivenChain | None, list[Fault]]:
        """Return the chain of the default issuer at ``RootPKIPath``, or its faults; neither for an empty engine."""
        engine, effective, now = self._root_engine, self._configuration.effective, self._clock.now()
        where = _shown(engine)
        if (pem := await engine.default_pem()) is not None:
            return await default_chain(
                engine, pem, where=where, trust_domain=self._trust_domain, effective=effective, now=now
            )
        if self._issuers is None and await engine.issuers() and await engine.default_pem() is None:
            return None, [
                Fault("RootPKIPath", f"{where} has issuers but no default", "set the default, or another path")
            ]
        return None, []

    async def _renewal_permissions(self) -> list[permissions.Permission]:
        return self._permissions(await self._intermediate_engine.mount(), mount_root=False, generate=False)

    def _permissions(self, mount: Mount, *, mount_root: bool, generate: bool) -> list[permissions.Permission]:
        lease, root, intermediate = self._session.lease, self._root_engine, self._intermediate_engine
        is_own = mount.presence is Presence.FREE or mount.description == naming.engine_description(self._cluster_id)
        return [
            *permissions.for_token(self._session.endpoint.namespace, renewable=lease is not None and lease.renewable),
            *permissions.for_root(
                root.namespace,
                root.path,
                mount=mount_root,
                generate=generate,
            ),
            *permissions.for_intermediate(
                intermediate.namespace,
                intermediate.path,
                naming.epoch_name(self._cluster_id, 0),  # the policy is the same for all epochs
                mount=is_own and mount.managed,
            ),
        ]

    def _expiry_warnings(self, chain: GivenChain, mount: Mount, now: datetime) -> tuple[Note, ...]:
        where = _shown(self._root_engine)
        return expiry_warnings(chain, mount, where=where, effective=self._configuration.effective, now=now)

    async def _create_root(self, survey: _Survey, epoch: int) -> str:
        engine, effective = self._root_engine, self._configuration.effective
        if survey.root.presence is Presence.FREE:
            await engine.create(naming.root_engine_description(self._cluster_id))
        expiry: int | datetime = effective.root_ttl
        if survey.root.is_pki and not await engine.max_ttl(survey.root):  # the hidden limit may be only 32 days
            expiry = self._clock.now() + timedelta(seconds=effective.root_ttl)
        await engine.generate_root(
            name=naming.epoch_name(self._cluster_id, epoch),
            common_name=root_common_name(self._cluster_id, self._name_seed(engine), provider="vault"),
            uri=signing_uri(self._trust_domain),
            key_type=effective.private_key_type,
            key_bits=effective.private_key_bits,
            expiry=expiry,
        )
        pem = await engine.default_pem()
        if pem is None:
            raise ProviderRefused(f"the generated root is not the default issuer of {_shown(engine)}; set the default")
        return pem

    async def _find_or_create_intermediate(
        self, survey: _Survey, root_pem: str, root: VaultIssuer, *, now: datetime, epoch: int
    ) -> tuple[str, VaultIssuer]:
        """Return the certificate and the issuer of the intermediate for ``epoch``."""
        engine, name = self._intermediate_engine, naming.epoch_name(self._cluster_id, epoch)
        if survey.intermediate.presence is Presence.FREE:
            await engine.create(naming.engine_description(self._cluster_id))
        key_id = (await engine.keys()).get(name)
        found = None if key_id is None else await self._find_intermediate(key_id, root_pem, now)
        if found is not None:
            return found
        csr = await self._intermediate_csr(key_id, epoch)
        if csr is None:  # a former leader created the key just now
            csr = await self._intermediate_csr((await engine.keys()).get(name), epoch)
        if csr is None:
            raise ProviderRefused(f"{_shown(engine)} has a key {name}, but does not list it")
        ttl = timedelta(seconds=self._configuration.effective.intermediate_ttl)
        ends = min(now + ttl, load_certificate(root_pem).not_valid_after_utc)
        pem = await self._root_engine.sign_ca(root.id, csr, not_after=ends, path_length=0)
        if not is_issued_by(load_certificate(pem), load_certificate(root_pem)):
            raise ProviderRefused(f"{_shown(self._root_engine)} signed the intermediate with another root")
        await engine.import_certificate(pem)
        issuer = await engine.issuer_of(pem)
        if issuer is None or not issuer.key_id:
            raise ProviderRefused(f"{_shown(engine)} imported the intermediate without its key")
        return pem, issuer

    async def _intermediate_csr(self, key_id: str | None, epoch: int) -> str | None:
        effective = self._configuration.effective
        return await self._intermediate_engine.make_intermediate_csr(
            key_id=key_id,
            name=naming.epoch_name(self._cluster_id, epoch),
            common_name=intermediate_common_name(self._cluster_id, self._name_seed(self._intermediate_engine)),
            uri=signing_uri(self._trust_domain),
            key_type=effective.private_key_type,
            key_bits=effective.private_key_bits,
        )

    async def _find_intermediate(self, key_id: str, root_pem: str, now: datetime) -> tuple[str, VaultIssuer] | None:
        """Find a usable intermediate of an earlier attempt."""
        root = load_certificate(root_pem)
        leaf_expiry = now.timestamp() + self._configuration.effective.leaf_ttl
        for issuer in await self._intermediate_engine.issuers():
            pem = await self._intermediate_engine.issuer_pem(issuer.id) if issuer.key_id == key_id else None
            if pem is not None and is_issued_by(load_certificate(pem), root) and describe(pem).not_after >= leaf_expiry:
                return pem, issuer
        return None

    def _name_seed(self, engine: PKIEngine) -> bytes:
        """Return the bytes for a name that no other CA has. Go and OpenSSL count path lengths differently for equal names."""
        return hashlib.sha256(f"{engine.full_path} {self._clock.now()}".encode()).digest()

    def _backend(self, issuers: _Issuers) -> Backend:
        """Return what the replicated state stores; ``_issuers_of`` reads it."""
        return {
            "root_namespace": self._root_engine.namespace,
            "root_path": self._root_engine.path,
            "root_issuer": issuers.root_issuer,
            "namespace": self._intermediate_engine.namespace,
            "path": self._intermediate_engine.path,
            "issuer": issuers.issuer,
            "key": issuers.key,
            "role": issuers.role,
        }


def _issuers_of(root: CARoot) -> _Issuers | None:
    backend = dict(root.backend)
    if not {"root_issuer", "issuer", "key", "role"} <= backend.keys():
        return None
    pems = (pem for pem in root.intermediates if describe(pem).signing_key_id == root.signing_key_id)
    intermediate = next(pems, root.pem)
    chain = GivenChain(root.pem, lineage(root).given)
    return _Issuers(chain, intermediate, backend["root_issuer"], backend["issuer"], backend["key"], backend["role"])


def _require_version(version: str, address: str) -> None:
    """Refuse a Vault whose engines have only one issuer. A server may hide its version; OpenBao began with 2.0."""
    if re.fullmatch(r"(0\.\d+|1\.\d|1\.10)\.[\w.+-]{1,30}", version):
        raise InvalidConfig(str(Fault("Address", f"{address} is Vault {version}", "upgrade it to 1.11 or later")))


def _shown(engine: PKIEngine) -> str:
    return f"{engine.path} (namespace {engine.namespace})" if engine.namespace else engine.path
