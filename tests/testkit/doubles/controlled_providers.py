"""Real providers whose calls a test can record, fail or hold."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from caserver.errors import CaserverError
from caserver.server.ca_settings.configuration import CAConfiguration
from caserver.server.keys.private_keys import SignOnlyKey
from caserver.server.providers.ports import (
    Backend,
    Cleanup,
    Health,
    Inspection,
    Leftovers,
    Prepared,
    Provider,
    ProviderFactory,
    SignedLeaf,
    SigningOrder,
)
from caserver.server.state.stored.model import CARoot
from tests.testkit.doubles.fakes import Tripwire


@dataclass
class ProviderControl:
    """Controls and records the provider calls of one server."""

    tripwire: Tripwire = field(default_factory=Tripwire)
    failures: dict[str, CaserverError] = field(default_factory=dict)  # member -> raised until removed
    calls: list[str] = field(default_factory=list)
    cleaned_up: list[int] = field(default_factory=list)  # epochs
    hang: asyncio.Event | None = None  # while set to an event, sign_leaves waits for it
    useless_cross_signing: bool = False  # cross_sign returns its argument
    health: Health | None = None  # the result of check_health

    def note(self, member: str) -> None:
        """Record one call; raises the failure that the test set."""
        self.tripwire.step(f"provider {member}")
        self.calls.append(member)
        if failure := self.failures.get(member):
            raise failure


class FakeProvider:
    """A real provider that obeys a ``ProviderControl``."""

    def __init__(self, inner: Provider, control: ProviderControl) -> None:
        self._inner = inner
        self._control = control

    async def inspect(self) -> Inspection:
        self._control.note("inspect")
        return await self._inner.inspect()

    async def prepare(self, *, now: datetime, epoch: int) -> Prepared:
        self._control.note("prepare")
        prepared = await self._inner.prepare(now=now, epoch=epoch)
        self._control.tripwire.step("prepared")
        return prepared

    async def sign_leaves(self, orders: Sequence[SigningOrder]) -> Sequence[SignedLeaf | CaserverError]:
        self._control.note("sign_leaves")
        if self._control.hang is not None:
            await self._control.hang.wait()
        return await self._inner.sign_leaves(orders)

    async def cross_sign(
        self, certificate_pem: str, *, csr_pem: str | None, serial: int, not_before: datetime, not_after: datetime
    ) -> str:
        self._control.note("cross_sign")
        if self._control.useless_cross_signing:
            return certificate_pem
        signed = await self._inner.cross_sign(
            certificate_pem, csr_pem=csr_pem, serial=serial, not_before=not_before, not_after=not_after
        )
        self._control.tripwire.step("cross-signed")
        return signed

    async def check_health(self, now: datetime) -> Health:
        self._control.note("check_health")
        return self._control.health or await self._inner.check_health(now)

    async def run_trial(self, sign):
        return await self._inner.run_trial(sign)

    async def check_credentials(self, now):
        if failure := self._control.failures.get("check_credentials"):
            raise failure
        return await self._inner.check_credentials(now)


class FakeCleanup:
    """A real cleanup behind a control; None is that of a provider without a server."""

    def __init__(self, inner: Cleanup | None, control: ProviderControl) -> None:
        self._inner = inner
        self._control = control

    def leftovers(self, configuration: CAConfiguration, *, cluster_id: str, epoch: int) -> Leftovers | None:
        if self._inner is None:
            return None
        return self._inner.leftovers(configuration, cluster_id=cluster_id, epoch=epoch)

    async def is_home_of(self, configuration: CAConfiguration, **objects: Any) -> bool:
        return self._inner is not None and await self._inner.is_home_of(configuration, **objects)

    async def remove(
        self, configuration: CAConfiguration, *, cluster_id: str, epoch: int, keep: Backend | None
    ) -> None:
        self._control.note("cleanup")
        self._control.cleaned_up.append(epoch)
        if self._inner is not None:
            await self._inner.remove(configuration, cluster_id=cluster_id, epoch=epoch, keep=keep)


class FakeFactory:
    """Reads configurations like ``real``, but builds other providers."""

    def __init__(self, real, build, cleanup):
        self.keys, self.inner_keys, self.read, self.opened = real.keys, real.inner_keys, real.read, real.opened
        self.build, self.cleanup, self.device, self.shared = build, cleanup, real.device, real.shared


def controlled(factory: ProviderFactory, control: ProviderControl) -> ProviderFactory:
    """Return ``factory`` with providers and a cleanup that obey ``control``."""

    def build(
        configuration: CAConfiguration,
        *,
        trust_domain: str,
        cluster_id: str,
        root: CARoot | None,
        signing_key: SignOnlyKey | None,
    ) -> Provider:
        inner = factory.build(
            configuration, trust_domain=trust_domain, cluster_id=cluster_id, root=root, signing_key=signing_key
        )
        return FakeProvider(inner, control)

    return FakeFactory(factory, build, FakeCleanup(factory.cleanup, control))
