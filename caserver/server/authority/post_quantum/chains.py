"""Makes the chains of a trial, below the active root.

For a new algorithm of the root, the active root cross-signs a stand-in. Its key signs the expired leaves and is then
forgotten: it is never stored or sent.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import timedelta
from functools import partial

from caserver.common.environment import Clock, Entropy, Workers, epoch_seconds
from caserver.common.key_types import PrivateKey
from caserver.errors import CaserverError
from caserver.pki.certificates import make_root
from caserver.pki.java_paths import for_cross_signing
from caserver.pki.keys import pkcs8_pem, public_key_der
from caserver.pki.leaf_der import LeafSigner
from caserver.pki.post_quantum.parameters import type_and_bits
from caserver.pki.post_quantum.trial import EXPIRED_AT, EXPIRED_FROM, Trial, TrialLeaf
from caserver.pki.serials import serial_from
from caserver.pki.sizes import der_bytes, within_limits
from caserver.server.authority.ca_keys import CAKeys
from caserver.server.authority.post_quantum.rules import Question, require_triable
from caserver.server.providers.ports import SigningOrder
from caserver.server.state.stored.model import CAState
from caserver.server.state.views.algorithms import Algorithms
from caserver.server.state.views.lineage import lineage
from caserver.server.state.views.links import NewChains

_STAND_IN_LASTS = timedelta(minutes=30)  # before and after the present time


class TrialChains:
    """Signs expired leaves."""

    def __init__(self, *, keys: CAKeys, clock: Clock, entropy: Entropy, workers: Workers) -> None:
        self._keys = keys
        self._clock = clock
        self._entropy = entropy
        self._workers = workers

    async def make(self, state: CAState, question: Question) -> Trial:
        """Return the chains for a question."""
        require_triable(state)
        key_types = question.leaves or ("",)
        if question.root == Algorithms.of(state).root:
            control, *leaves = await self._below_active_root(state, ("", *key_types))
        else:
            (control,) = await self._below_stand_in(state, "", ("",))
            leaves = await self._below_stand_in(state, question.root, key_types)
        return Trial(question.root, tuple(leaves), control)

    async def _below_active_root(self, state: CAState, key_types: Sequence[str]) -> list[TrialLeaf]:
        issuer, found = self._keys.issuer(state), []
        rest = "".join(NewChains(state, issuer.root).at(epoch_seconds(self._clock)))
        for key_type in key_types:
            key = await self._new_key(key_type)
            (signed,) = await issuer.provider.sign_leaves([self._order(state, key)])
            if isinstance(signed, CaserverError):
                raise signed
            found.append(TrialLeaf(key_type, signed.pem + rest, pkcs8_pem(key).reveal()))
        return found

    async def _below_stand_in(self, state: CAState, root_type: str, key_types: Sequence[str]) -> list[TrialLeaf]:
        issuer, root_key = self._keys.issuer(state), await self._new_key(root_type)
        now = self._clock.now().replace(microsecond=0)
        begins, ends = now - _STAND_IN_LASTS, now + _STAND_IN_LASTS
        name = f"caserver trial {self._entropy.bytes(4).hex()}"
        make = partial(
            make_root,
            trust_domain=issuer.trust_domain,
            common_name=name,
            serial=self._serial(),
            not_before=begins,
            not_after=ends,
        )
        root = await self._workers.run(make, root_key)
        above = (*lineage(issuer.root).above_signer, *(each.pem for each in state.roots))
        link = await issuer.provider.cross_sign(
            for_cross_signing(root, above), csr_pem=None, serial=self._serial(), not_before=begins, not_after=ends
        )
        rest = within_limits(NewChains(state, issuer.root).at(int(now.timestamp())), after=[der_bytes(link)])
        signer, found = LeafSigner(root, root_key), []
        for key_type in key_types:
            key = await self._new_key(key_type)
            leaf = await self._workers.run(signer.sign, self._order(state, key))
            found.append(TrialLeaf(key_type, "".join((leaf, link, *rest)), pkcs8_pem(key).reveal()))
        return found

    async def _new_key(self, key_type: str) -> PrivateKey:
        return await self._workers.run(self._entropy.private_key, *type_and_bits(key_type))

    def _order(self, state: CAState, key: PrivateKey) -> SigningOrder:
        return SigningOrder(
            spiffe_uri=f"spiffe://{state.trust_domain}/caserver/trial",
            public_key=public_key_der(key.public_key()),
            serial=self._serial(),
            not_before=EXPIRED_FROM,
            not_after=EXPIRED_AT,
            csr_pem="",
        )

    def _serial(self) -> int:
        return serial_from(self._entropy.bytes(16))
