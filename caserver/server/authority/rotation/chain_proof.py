"""Step 3 of a rotation: prepare the new root. This part proves that all proxies accept the chain of new leaves.

The old and the new issuer each sign a probe leaf, which is valid for five minutes. In TLS handshakes these leaves meet the
trust bundles in use. New leaves must verify with every old bundle, and old leaves with the new bundle.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from datetime import datetime
from functools import partial

from cryptography import x509
from msgspec import Struct
from msgspec.structs import replace

from caserver.common.environment import Clock, Entropy, Workers
from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.common.text.fields import Secret
from caserver.errors import CaserverError
from caserver.pki.carried_path import in_one_path
from caserver.pki.certificates import describe, load_certificate
from caserver.pki.chain import beyond_reach, unexpired
from caserver.pki.csr import make_csr
from caserver.pki.dns_names import dns_names
from caserver.pki.granted_names import general_name, is_address
from caserver.pki.java_paths import java_warning, planned_warnings
from caserver.pki.keys import pkcs8_pem, public_key_der
from caserver.pki.paths import refusal
from caserver.pki.proof import Cell, Credentials, java_refusal, prove
from caserver.pki.serials import serial_from
from caserver.server.authority.ca_keys import Issuer
from caserver.server.authority.rotation.bridge import Bridge
from caserver.server.authority.rotation.root_change import new_links
from caserver.server.providers.ports import Provider, SigningOrder
from caserver.server.state.machine.claims import all_claims
from caserver.server.state.stored.model import CARoot, CAState
from caserver.server.state.views.leaf_contents import NameRules
from caserver.server.state.views.lifecycle import linked_roots
from caserver.server.state.views.lineage import Lineage, lineage
from caserver.server.state.views.links import NewChains, oldest_first

PROBE_TTL = 300  # seconds
BACKDATED = 60  # seconds, like any leaf
_PROBE = "probe"


class NewIssuer(Struct, frozen=True):
    """An issuer that is not in force yet."""

    provider: Provider
    lineage: Lineage
    domains: tuple[str, ...]  # of the DNS names of leaves


class ProvenChain(Struct, frozen=True):
    """The cross-signed certificates for the chain of new leaves, and the result of the proof."""

    cross_signed: tuple[str, ...]
    failures: tuple[str, ...]
    unreachable: tuple[str, ...]  # older roots (PEM) for which the chain has no place
    warnings: tuple[Note, ...]  # they include the failures, which only a forced change passes


class _Probe(Struct, frozen=True):
    leaf_pem: str
    key_pem: Secret

    def with_chain(self, intermediates: Iterable[str]) -> Credentials:
        chain = "".join(f"{pem.rstrip()}\n" for pem in (self.leaf_pem, *intermediates))
        return Credentials(chain_pem=chain, key_pem=self.key_pem)


class _Handshakes(Struct, frozen=True):
    """All handshakes of a proof, except for the links of the new leaf."""

    new: _Probe
    own: tuple[str, ...]  # the certificates between the new leaf and its root
    listed: Sequence[str]
    new_root: str
    active_root: str | None
    old: Credentials | None  # None without cross-signing: old bundles are not tested then
    earlier: Sequence[CARoot]  # rotated-out roots that old leaves still verify with
    openssl_only: bool  # Go rejects the present leaves, so the mesh has no such verifier

    def cells(self, links: Sequence[str], unreachable: Sequence[str]) -> list[Cell]:
        new, active = (
            self.new.with_chain((*self.own, *in_one_path(self.new_root, links, self.listed))),
            self.active_root,
        )
        # A fault of the active root must not keep the cluster from renewing its intermediate, or from leaving that root.
        cell = partial(Cell, openssl_only=self.openssl_only)
        stays_lenient = self.openssl_only and active == self.new_root
        cells = [Cell("new leaf under the new root alone", new, (self.new_root,), openssl_only=stays_lenient)]
        if active is not None:
            cells.append(cell("new leaf under old and new root", new, (active, self.new_root)))
        if active is not None and self.old is not None:
            cells.append(cell("old leaf under the old root alone", self.old, (active,)))
            cells.append(cell("old leaf under old and new root", self.old, (active, self.new_root)))
            cells.append(cell("new leaf under the old root alone", new, (active,)))
            cells += [
                cell(f"new leaf under the earlier root {root.id} alone", new, (root.pem,))
                for root in self.earlier
                if root.pem not in unreachable
            ]
        return cells


class ChainProof:
    """Signs probe leaves and tests chains with them."""

    def __init__(self, *, clock: Clock, entropy: Entropy, workers: Workers) -> None:
        self._clock = clock
        self._entropy = entropy
        self._workers = workers

    async def of_renewal(
        self, state: CAState, old: Issuer | None, new: NewIssuer, links: tuple[str, ...]
    ) -> ProvenChain:
        """Test the leaves of a renewed intermediate."""
        now = self._clock.now()
        handshakes = await self._handshakes(state, old, new, now)
        return await self._proven(handshakes, links, (), now)

    async def of_rotation(
        self, state: CAState, old: Issuer | None, new: NewIssuer, links: tuple[str, ...]
    ) -> ProvenChain:
        """Test new leaves that carry ``links``. ``old`` is None without cross-signing."""
        now = self._clock.now()
        state = replace(state, roots=linked_roots(state, int(now.timestamp())))
        handshakes = await self._handshakes(state, old, new, now)
        unreachable = _unreachable(state, new.lineage.root, links, now)
        return await self._proven(handshakes, links, unreachable, now)

    async def _proven(
        self, handshakes: _Handshakes, links: tuple[str, ...], unreachable: tuple[str, ...], now: datetime
    ) -> ProvenChain:
        cells = handshakes.cells(links, unreachable)
        failures, bundle = await self._failures(cells, now), (*handshakes.listed, handshakes.new_root)
        fault = None if failures else java_refusal(cells[0].endpoint.chain_pem, bundle, now)
        failed = tuple(Note(NoteCode.HANDSHAKE_FAILS, failure, reason=failure) for failure in failures)
        return ProvenChain(links, failures, unreachable, (java_warning(fault),) if fault else failed)

    async def _failures(self, cells: list[Cell], now: datetime) -> tuple[str, ...]:
        return tuple(await self._workers.run(prove, cells, now))

    async def _handshakes(self, state: CAState, old: Issuer | None, new: NewIssuer, now: datetime) -> _Handshakes:
        root_pem, active = new.lineage.root, state.active_root
        probe = await self._probe(state, new.provider, new.lineage, now, new.domains)
        present, earlier = None, list[CARoot]()
        if old is not None:
            leaf = await self._probe(state, old.provider, lineage(old.root), now, old.effective.leaf_domains)
            present = leaf.with_chain(NewChains(state, active or old.root).at(int(now.timestamp())))
            former = [root for root in state.roots if not root.active and root.pem != root_pem]
            earlier = await self._workers.run(_accepting, former, present, now)
        openssl_only = active is not None and _is_refused(active, state.trust_domain or "")
        listed = oldest_first(state.roots)
        return _Handshakes(
            probe,
            new.lineage.chain,
            listed,
            root_pem,
            None if active is None else active.pem,
            present,
            earlier,
            openssl_only,
        )

    async def _probe(
        self, state: CAState, provider: Provider, signer: Lineage, now: datetime, domains: tuple[str, ...]
    ) -> _Probe:
        issuer, seconds = describe(signer.issuer), int(now.timestamp())
        key = self._entropy.private_key("ec", 256)
        uri = _probe_uri(state)
        order = SigningOrder(
            serial=serial_from(self._entropy.bytes(16)) if signer.custody.signs_here else 0,
            spiffe_uri=uri,
            public_key=public_key_der(key.public_key()),
            csr_pem=make_csr(key, uri),
            not_before=max(seconds - BACKDATED, issuer.not_before),
            not_after=min(seconds + PROBE_TTL, issuer.not_after),
            dns_names=dns_names(_PROBE, domains),
        )
        (signed,) = await provider.sign_leaves([order])
        if isinstance(signed, CaserverError):
            raise signed
        return _Probe(signed.pem, pkcs8_pem(key))


def _accepting(roots: list[CARoot], endpoint: Credentials, now: datetime) -> list[CARoot]:
    """Return the roots that are each enough for a proxy to accept ``endpoint``."""
    return [root for root in roots if not prove([Cell(root.id, endpoint, (root.pem,))], now)]


def java_warnings(state: CAState, new: Lineage, way: Bridge, domains: tuple[str, ...], now: int) -> list[Note]:
    """Foresee the warning of the proof for a plan, which signs nothing. A root that does not exist yet is left to the proof."""
    if not new.root:
        return []
    names = [x509.UniformResourceIdentifier(_probe_uri(state)), *map(x509.DNSName, dns_names(_PROBE, domains))]
    addresses, rules = (each for each, _ in all_claims(state) if is_address(each.name)), NameRules.in_force(state)
    names += [general_name(each.name) for each in addresses if not rules.fault(each)]
    links, listed = new_links(state, new.root, way, now), [root.pem for root in state.roots]
    chain = [pem for pem in new.chain if pem]  # the intermediate of a provider is blank in a plan
    return planned_warnings(chain, new.root, links=links, signer=way.signer or "", listed=listed, names=names)


def _probe_uri(state: CAState) -> str:
    return f"spiffe://{state.trust_domain}/caserver/{_PROBE}"


def _is_refused(root: CARoot, trust_domain: str) -> bool:
    """Return whether a verifier that trusts this root rejects its own leaves."""
    issuer = load_certificate(lineage(root).issuer)
    return (
        refusal([issuer], [*map(load_certificate, lineage(root).given)], [load_certificate(root.pem)], trust_domain)
        is not None
    )


def _unreachable(state: CAState, root_pem: str, chain: tuple[str, ...], now: datetime) -> tuple[str, ...]:
    """Return the roots that only cross-signed certificates outside ``chain`` lead to."""
    known = dict.fromkeys((*(pem for root in state.roots for pem in lineage(root).above_signer), *chain))
    return beyond_reach(root_pem, chain, unexpired(known, now), unexpired((root.pem for root in state.roots), now))
