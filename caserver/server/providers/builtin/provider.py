"""Creates roots and signs with a key in this process.

Step 9 of a leaf: sign the leaves.

The root is generated, created for the operator's ``PrivateKey``, or the operator's own ``RootCert`` with its key. It signs
leaves directly. Below an external root, ``RootCert`` is a chain, and the intermediate of the key takes the root's place.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from datetime import datetime, timedelta
from functools import cached_property, partial
from typing import TYPE_CHECKING

from cryptography.exceptions import UnsupportedAlgorithm
from msgspec import Struct

from caserver.common.environment import Clock, Entropy, Workers
from caserver.common.key_types import PrivateKey
from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.common.text.fields import Fault, fault_text
from caserver.errors import CaserverError, InvalidConfig, ProviderRefused, ProviderUnavailable
from caserver.pki.certificates import cross_sign, describe, make_root, make_root_csr, root_common_name
from caserver.pki.given_chain import GivenChain
from caserver.pki.keys import is_mldsa, key_info, public_key_der
from caserver.pki.leaf_der import LeafSigner
from caserver.pki.operator_root import operator_chain, operator_root_faults
from caserver.pki.serials import serial_from
from caserver.server.ca_settings.configuration import CAConfiguration
from caserver.server.keys.private_keys import SignOnlyKey
from caserver.server.providers.local_key import LocalKey
from caserver.server.providers.ports import Health, Inspection, OpenKey, Prepared, SignedLeaf, SigningOrder, TrialResult
from caserver.server.state.stored.model import RootID

if TYPE_CHECKING:
    from caserver.common.lane import Lane

ROOT_BACKDATED = 300  # seconds; no leaf may start before its root
_HEALTH_INTERVAL = 24 * 3600.0  # seconds
# Nothing outside can break a key in this process, and ``authority/key_reach.py`` signs with a device every few seconds.
_PASSED = TrialResult(try_again_in=_HEALTH_INTERVAL)
_P224_BITS = 224
_MLDSA_THREADS = 2  # that sign leaves; their checks take a third one, and the fourth stays free for other work


class Root(Struct, frozen=True):
    """The certificate that signs, with its open key."""

    pem: str
    signer: OpenKey


class BuiltinProvider:
    """Signs with a key in this process. For keys in another place, a subclass replaces ``_given_key`` and ``_new_key``."""

    def __init__(
        self,
        configuration: CAConfiguration,
        *,
        trust_domain: str,
        cluster_id: str,
        clock: Clock,
        entropy: Entropy,
        workers: Workers,
        root: Root | None = None,
    ) -> None:
        self._configuration = configuration
        self._trust_domain, self._cluster_id = trust_domain, cluster_id
        self._clock = clock
        self._entropy = entropy
        self._workers = workers
        self._root = root
        self._issuer: LeafSigner | None = None
        self._operator_key: OpenKey | None = None  # that of the configuration, once it is open

    async def inspect(self) -> Inspection:
        """Check the operator's key and root, if the configuration contains them."""
        self._operator_key = self._operator_key or await self._given_key()
        key = self._operator_key.key if self._operator_key else None
        root_cert, public_key = self._configuration.root_cert, public_key_der(key.public_key()) if key else b""
        if root_cert is not None:
            self._check_operator_root(root_cert, key)
            chain = operator_chain(root_cert, key)
        elif self._root is not None:
            chain = GivenChain(self._root.pem)
        else:
            key_type, bits = self._generated_key_type() if key is None else key_info(key.public_key())
            return Inspection(None, None, _weak_key_warnings(key_type, bits), public_key=public_key)
        facts = describe(chain.signer)
        warnings = _weak_key_warnings(facts.key_type, facts.key_bits)
        root_id = RootID(describe(chain.root).id)
        return Inspection(
            root_id, chain.root, warnings, chain=chain.intermediates, others=chain.others, public_key=public_key
        )

    async def prepare(self, *, now: datetime, epoch: int) -> Prepared:
        """Return the root and its key; the first call generates what the configuration does not contain."""
        inspection = await self.inspect()
        if self._configuration.root_cert is not None and self._operator_key is not None and inspection.root_pem:
            self._root = Root((*inspection.chain, inspection.root_pem)[0], self._operator_key)
        elif self._root is None:
            self._root = await self._create_root(now)
        root = self._root
        key = root.signer.key
        return Prepared(
            root_pem=inspection.root_pem or root.pem,
            signing_key=root.signer.private if isinstance(root.signer, LocalKey) else None,
            warnings=inspection.warnings,
            root_csr=None if inspection.chain else await root.signer.use(partial(make_root_csr, root.pem, key)),
            chain=inspection.chain,
            others=inspection.others,
        )

    async def sign_leaves(self, orders: Sequence[SigningOrder]) -> Sequence[SignedLeaf | CaserverError]:
        """Sign leaves with the serial numbers of their orders."""
        root = self._require_root()
        if self._issuer is None:
            self._issuer = LeafSigner(root.pem, root.signer.key)
        if is_mldsa(root.signer.key):
            return await self._lane.map(partial(_sign_leaf, self._issuer), orders)
        try:
            return await root.signer.use(partial(_sign_all, self._issuer, orders))
        except ProviderUnavailable as exc:
            return [exc] * len(orders)

    async def cross_sign(
        self, certificate_pem: str, *, csr_pem: str | None, serial: int, not_before: datetime, not_after: datetime
    ) -> str:
        """Sign another root with the key of this root; no CSR is necessary."""
        root = self._require_root()
        sign = partial(
            cross_sign,
            certificate_pem,
            issuer_pem=root.pem,
            issuer_key=root.signer.key,
            serial=serial,
            not_before=not_before,
            not_after=not_after,
        )
        return await root.signer.use(sign)

    async def check_health(self, now: datetime) -> Health:
        """Return a healthy state: there is no server and no token to watch."""
        return Health(check_again_in=_HEALTH_INTERVAL)

    async def run_trial(self, sign: Callable[[], Awaitable[None]]) -> TrialResult:
        """Call ``sign``; a signature uses nothing up."""
        await sign()
        return _PASSED

    async def check_credentials(self, now: datetime) -> TrialResult:
        """Succeed, because the key has opened when this provider was built."""
        return _PASSED

    @cached_property
    def _lane(self) -> Lane:
        from caserver.common.lane import Lane  # noqa: PLC0415 - commands that only validate must not load asyncio

        return Lane(self._workers, threads=_MLDSA_THREADS)

    def _require_root(self) -> Root:
        if self._root is None:
            raise RuntimeError("the built-in provider has no root yet: call prepare first")
        return self._root

    async def _given_key(self) -> OpenKey | None:
        """Open the operator's key, if there is one; InvalidConfig with Consul's text if it is not usable."""
        given = self._configuration.private_key
        if given is None:
            return None
        try:
            key = await self._workers.run(given.load)  # checking an RSA key takes up to 50 ms
        except InvalidConfig as exc:
            if self._configuration.root_cert is not None:
                raise InvalidConfig(f"error configuring provider: {exc.detail}") from exc
            raise InvalidConfig(f"error generating CA root certificate: error generating CA: {exc.detail}") from exc
        return LocalKey(key, self._workers)

    async def _new_key(self, key_type: str, bits: int) -> OpenKey:
        return LocalKey(await self._workers.run(SignOnlyKey.generate, self._entropy, key_type, bits), self._workers)

    def _check_operator_root(self, root_cert: str, key: PrivateKey | None) -> None:
        if key is None:
            heading = "error configuring provider: must provide a private key when providing a root cert"
            remedy = "set it to the key of RootCert"
            raise InvalidConfig(fault_text([Fault("PrivateKey", "is missing", remedy, heading)]))
        faults = operator_root_faults(
            root_cert,
            key,
            trust_domain=self._trust_domain,
            now=self._clock.now(),
            leaf_ttl=self._configuration.effective.leaf_ttl,
            needs_uri=self._configuration.needs_uri,
            domains=self._configuration.effective.leaf_domains,
            with_commands=self._configuration.private_key is not None,
        )
        if faults:
            raise InvalidConfig(fault_text(faults))

    def _generated_key_type(self) -> tuple[str, int]:
        effective = self._configuration.effective
        return effective.private_key_type, effective.private_key_bits

    async def _create_root(self, now: datetime) -> Root:
        signer = self._operator_key or await self._new_key(*self._generated_key_type())
        not_before = now.replace(microsecond=0) - timedelta(seconds=ROOT_BACKDATED)
        make = partial(
            make_root,
            signer.key,
            trust_domain=self._trust_domain,
            common_name=root_common_name(self._cluster_id, self._entropy.bytes(16)),
            serial=serial_from(self._entropy.bytes(16)),
            not_before=not_before,
            not_after=not_before + timedelta(seconds=self._configuration.effective.root_ttl),
        )
        return Root(await signer.use(make), signer)


def _sign_all(issuer: LeafSigner, orders: Sequence[SigningOrder]) -> list[SignedLeaf | CaserverError]:
    return [_sign_leaf(issuer, order) for order in orders]


def _sign_leaf(issuer: LeafSigner, order: SigningOrder) -> SignedLeaf | CaserverError:
    if not order.serial:
        return ProviderRefused("the order has no serial number, which the built-in provider needs")
    try:
        return SignedLeaf(issuer.sign(order), order.serial)
    except ValueError, TypeError, UnsupportedAlgorithm:
        return ProviderRefused("the public key of the CSR is not supported; create a new P-256 key")


def _weak_key_warnings(key_type: str, bits: int) -> tuple[Note, ...]:
    if key_type == "ec" and bits == _P224_BITS:
        return (
            Note(
                NoteCode.KEY_TYPE_UNCOMMON,
                "many TLS clients reject P-224 keys; use P-256",
                key_type=key_type,
                bits=bits,
            ),
        )
    return ()
