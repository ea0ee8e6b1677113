"""Step 3 of a rotation: prepare the new root. Everything that can fail happens here, before any of it is in force.

The provider creates or finds the new root. The old root cross-signs it, so that proxies accept new leaves before they know
the new root. ``chain_proof`` proves that. The result is the one command for step 4. After a crash the next leader repeats
all of this; the provider then returns what the first attempt created.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

from msgspec import UNSET, Struct
from msgspec.structs import asdict, replace

from caserver.common.environment import Clock, Entropy, Workers, epoch_seconds
from caserver.common.notes import Note
from caserver.errors import InvalidConfig, ProviderRefused, ProviderUnavailable
from caserver.pki.certificates import describe
from caserver.pki.chain import unexpired
from caserver.pki.java_paths import for_cross_signing
from caserver.pki.serials import serial_from
from caserver.server.authority.ca_keys import CAKeys, Issuer
from caserver.server.authority.key_reach import KeyReach
from caserver.server.authority.post_quantum.rules import require_generated
from caserver.server.authority.rotation.barred_roots import require_not_barred
from caserver.server.authority.rotation.bridge import Bridge, CrossSign, bridge, plain_return, same_root
from caserver.server.authority.rotation.chain_proof import ChainProof, NewIssuer
from caserver.server.authority.rotation.provider_advice import needing_old_key
from caserver.server.authority.rotation.root_change import earlier_links, new_links, unreachable_warning
from caserver.server.ca_settings.configuration import CAConfiguration
from caserver.server.operations.cluster import CheckKey
from caserver.server.providers.ports import Prepared
from caserver.server.state.stored.commands import ActivateRoot, SetIntermediate, SetOwnIntermediate
from caserver.server.state.stored.custody import Keeper
from caserver.server.state.stored.model import CARoot, CAState, Change, RootID
from caserver.server.state.stored.sealed import NONCE_BYTES, Sealed
from caserver.server.state.views.held_keys import key_of
from caserver.server.state.views.lineage import lineage, root_of

BACKDATED = 300  # seconds between NotBefore of a cross-signed certificate and now
CLEANUP_AFTER = 10  # seconds from a rotation or renewal to the cleanup at the former provider


class PreparedChange(Struct, frozen=True):
    """The command that completes a change, and warnings for the caller."""

    command: ActivateRoot | SetIntermediate
    warnings: tuple[Note, ...]


class Preparation:
    """Prepares rotations and renewals."""

    def __init__(self, *, keys: CAKeys, reach: KeyReach, clock: Clock, entropy: Entropy, workers: Workers) -> None:
        self._keys = keys
        self._reach = reach
        self._clock = clock
        self._entropy = entropy
        self._proof = ChainProof(clock=clock, entropy=entropy, workers=workers)

    async def prepare(self, state: CAState, change: Change) -> PreparedChange:
        """Prepare an announced change; after an error it cannot be completed."""
        configuration = self._keys.configuration(change.configuration)
        renewed = state.active_root if change.renew else None
        known = renewed or state.root(change.returns_to)
        provider = self._keys.provider(configuration, known, state)
        prepared = await provider.prepare(now=self._clock.now(), epoch=change.epoch)
        _require_abilities(configuration, prepared)
        require_generated(configuration, (prepared.root_pem, *prepared.chain))
        new = NewIssuer(provider, prepared.lineage(configuration), configuration.effective.leaf_domains)
        if renewed is None or prepared.chain:  # the provider may have changed since the plan
            now = epoch_seconds(self._clock)
            require_not_barred(state, prepared.root_pem, now, chain=prepared.chain, readmits=change.readmits or ())
        if name := configuration.key_name:
            check = CheckKey(name.provider, name.label, key_of(new.lineage.signer))
            unable = await self._reach.survey(check, force=change.force or bool(change.distrusts))
            prepared = replace(prepared, warnings=(*prepared.warnings, *unable))
        if renewed is not None:
            return await self._renewal(state, change, configuration, renewed, new, prepared)
        return await self._rotation(state, change, configuration, new, prepared)

    async def _rotation(
        self, state: CAState, change: Change, configuration: CAConfiguration, new: NewIssuer, prepared: Prepared
    ) -> PreparedChange:
        now = epoch_seconds(self._clock)
        way = bridge(state, new.lineage, configuration, now, distrusts=change.distrusts, force=change.force)
        with needing_old_key(way, change.distrusts):
            old = self._old_issuer(state, way)
        crossed = ""
        if old and isinstance(way, CrossSign):
            with needing_old_key(way, change.distrusts, ProviderUnavailable):
                crossed = await self._cross_sign(state, old, prepared, way)
        chain = await self._proof.of_rotation(state, old, new, new_links(state, prepared.root_pem, way, now, crossed))
        notes = unreachable_warning(state, chain.unreachable)
        if chain.failures and (plain := plain_return(state, new.lineage)):  # the proof is the last judge
            chain = await self._proof.of_rotation(state, None, new, new_links(state, prepared.root_pem, plain, now))
            notes = plain.warnings
        _require_proof(change, chain.failures)
        earlier = earlier_links(state, prepared.root_pem, chain.cross_signed, self._clock.now())
        command = ActivateRoot(
            request_id=change.request_id,
            at=epoch_seconds(self._clock),
            expect_epoch=state.ca_epoch,
            root=self._new_root(configuration, prepared, (*chain.cross_signed, *earlier)),
            cleanup_not_before=None if state.active_root is None else epoch_seconds(self._clock) + CLEANUP_AFTER,
        )
        return PreparedChange(command, (*prepared.warnings, *chain.warnings, *notes))

    async def _renewal(
        self,
        state: CAState,
        change: Change,
        configuration: CAConfiguration,
        root: CARoot,
        new: NewIssuer,
        prepared: Prepared,
    ) -> PreparedChange:
        """Keep the root and its cross-signed certificates; replace the intermediate."""
        is_given, key_id = configuration.root_cert is not None, describe(new.lineage.issuer).signing_key_id
        if describe(prepared.root_pem).id != root.id or not (prepared.intermediates or is_given):
            raise ProviderRefused(
                f"the provider has another root than the active root {root.id}; "
                "write the configuration again to rotate to the provider's root"
            )
        if root.custody.signs_here and not is_given and key_id != root.signing_key_id:
            raise ProviderRefused("the new intermediate has another key than the one in the cluster")
        links = unexpired(lineage(root).links, self._clock.now())
        way = same_root(root, new.lineage, configuration, epoch_seconds(self._clock))
        with needing_old_key(way, change.distrusts):
            old = self._old_issuer(state, way)
        proven = await self._proof.of_renewal(state, old, new, links)
        _require_proof(change, proven.failures)
        command = SetIntermediate(
            request_id=change.request_id,
            at=epoch_seconds(self._clock),
            expect_epoch=state.ca_epoch,
            root_id=root.id,
            intermediates=(*new.lineage.chain, *links),
            signing_key_id=key_id,
            cleanup_not_before=epoch_seconds(self._clock) + CLEANUP_AFTER,
            backend=tuple(sorted(prepared.backend.items())),
        )
        if is_given or prepared.chain:
            command = SetOwnIntermediate(
                **asdict(command), chain=prepared.chain, sealed_key=self._sealed(prepared, root.id)
            )
        return PreparedChange(command, (*prepared.warnings, *proven.warnings))

    def _sealed(self, prepared: Prepared, root_id: RootID) -> Sealed | None:
        if prepared.signing_key is None:
            return None
        nonce = self._entropy.bytes(NONCE_BYTES)
        return self._keys.seals.seal_root_key(prepared.signing_key, root_id=root_id, nonce=nonce)

    def _old_issuer(self, state: CAState, way: Bridge) -> Issuer | None:
        """Return the issuer in force if it is needed; otherwise its provider is not called at all."""
        return self._keys.issuer(state) if way.needs_old_key else None

    async def _cross_sign(self, state: CAState, old: Issuer, prepared: Prepared, way: CrossSign) -> str:
        now = self._clock.now().replace(microsecond=0)
        above = (*lineage(old.root).above_signer, *(root.pem for root in state.roots))
        return await old.provider.cross_sign(
            for_cross_signing(prepared.root_pem, above),
            csr_pem=prepared.root_csr,
            serial=serial_from(self._entropy.bytes(16)),
            not_before=now - timedelta(seconds=BACKDATED),
            not_after=datetime.fromtimestamp(way.until, UTC),
        )

    def _new_root(self, configuration: CAConfiguration, prepared: Prepared, links: tuple[str, ...]) -> CARoot:
        new, name = prepared.lineage(configuration), f"{configuration.provider.capitalize()} CA Root Cert"
        root = root_of(new.root, name=name, provider=configuration.provider, intermediates=(*new.chain, *links))
        return replace(
            root.with_below(*prepared.chain),
            signing_key_id=describe(new.issuer).signing_key_id,
            sealed_key=self._sealed(prepared, root.id),
            key_name=configuration.key_name or UNSET,
            backend=tuple(sorted(prepared.backend.items())),
            own=new.custody.own,
        )


def _require_abilities(configuration: CAConfiguration, prepared: Prepared) -> None:
    """Refuse a result that contradicts the provider's abilities: servers read them from the stored root."""
    found = prepared.signing_key is not None, bool(prepared.backend), bool(prepared.intermediates)
    custody = configuration.custody
    if found != (custody.leaf_key is Keeper.STATE, custody.is_at_provider, configuration.settings.has_intermediate):
        raise ProviderRefused("the key, backend or intermediates of the provider do not match its abilities")


def _require_proof(change: Change, failures: tuple[str, ...]) -> None:
    if failures and not change.force:
        remedy = (
            "correct the new root; if the fault is that of an older root, ForceWithoutCrossSigning gives that root up"
        )
        heading = "the change was refused: after it, proxies would reject leaves:"
        raise InvalidConfig("\n".join((heading, *failures, *(() if change.renew else (remedy,)))))
