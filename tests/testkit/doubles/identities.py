"""The identities of one host, signed by a CA in memory; stands in for the feed of the workload agent."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime
from ssl import PEM_cert_to_DER_cert

from msgspec.structs import replace

from caserver.client.leaf import Identities, Leaf, TrustBundle
from caserver.client.model.bundles import Bundles, Partner
from caserver.common.text.fields import Secret
from caserver.pki.jwt_key import JWTKey
from tests.testkit.builders import mesh
from tests.testkit.keys import key_pem

ROOT_KEYS = ("ec-256", "ec-384", "ec-521")


class Host:
    """A source of the identities of ``services``, on one event loop."""

    def __init__(self, *services: str, dns_names: tuple[str, ...] = ()) -> None:
        self.identities = Identities()
        self._dns_names = dns_names
        self._changed = asyncio.Event()
        self._now = datetime.now(UTC)
        self._roots = [mesh.root(ROOT_KEYS[0], start=self._now)]
        self._crossed: list[str] = []  # the active root, signed by the one before
        self._leaves = 0
        if services:
            self.trust()
            self.renew(*services)

    async def changed(self, seen: int) -> None:
        """Return as soon as the version is above ``seen``."""
        while self.identities.version <= seen:
            await self._changed.wait()

    def trust(self) -> None:
        """Publish all roots."""
        roots = tuple(map(PEM_cert_to_DER_cert, self._roots))
        self.publish(replace(self.identities, bundle=TrustBundle(mesh.TRUST_DOMAIN, roots)))

    def renew(self, *services: str) -> None:
        """Publish new leaves of these services, or of all."""
        new = {each: self._leaf(each) for each in services or self.identities.leaves}
        self.publish(replace(self.identities, leaves={**self.identities.leaves, **new}))

    def add_root(self) -> None:
        """Let a new root sign the next leaves, and publish it."""
        old, new = ROOT_KEYS[len(self._roots) - 1 : len(self._roots) + 1]
        self._roots.append(mesh.root(new, start=self._now))
        self._crossed = [mesh.crossed(self._roots[-1], old=self._roots[-2], old_key=old, start=self._now)]
        self.trust()

    def shorten(self) -> None:
        """Publish the leaves without their cross-signed certificate."""
        self._crossed = []
        leaves = {name: replace(each, chain=each.chain[:1]) for name, each in self.identities.leaves.items()}
        self.publish(replace(self.identities, leaves=leaves))

    def withdraw(self) -> None:
        """Publish only the active root."""
        self.publish(replace(self.identities, bundle=TrustBundle(mesh.TRUST_DOMAIN, self.identities.bundle.roots[-1:])))

    def federate(self, partners: dict[str, Partner], *jwt_keys: JWTKey) -> None:
        """Publish these partners, and our keys of JWT-SVIDs."""
        self.publish(replace(self.identities, bundles=Bundles(jwt_keys, partners)))

    def publish(self, identities: Identities) -> None:
        """Publish ``identities`` as the next version."""
        self.identities = replace(identities, version=self.identities.version + 1)
        self._changed.set()
        self._changed = asyncio.Event()

    def _leaf(self, service: str) -> Leaf:
        self._leaves += 1
        order = mesh.order(service, start=self._now)
        template = replace(order, serial=order.serial + self._leaves, dns_names=self._dns_names)
        signed = mesh.leaf(self._roots[-1], ROOT_KEYS[len(self._roots) - 1], template)
        return Leaf(
            service=service,
            spiffe_id=template.spiffe_uri,
            chain=tuple(map(PEM_cert_to_DER_cert, [signed, *self._crossed])),
            key=Secret(key_pem(mesh.LEAF_KEY)),
            not_before=template.not_before,
            not_after=template.not_after,
        )
