"""Attestation: which identities a process may have.

The kernel names the user of every connection to a Unix socket. Nothing that the client sends counts. A socket is shared, and
then each service belongs to one user; or it belongs to one service, and then the permissions of the file decide. The user
is that of the time of the connection, but every answer decides again what this user may have.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Protocol

from msgspec import Struct, field

from caserver.client.leaf import Foreign, Identities, Leaf, TrustBundle, foreign_of
from caserver.client.model.bundles import Bundles
from caserver.common.net.unix_socket import UnixSocket
from caserver.errors import PermissionDenied, Unavailable
from caserver.host.workload.streams import Streams

Services = Callable[[int], frozenset[str]]  # user ID -> services


def of_users(owners: Mapping[str, int]) -> Services:
    """Return the decision of a shared socket. ``owners`` has the user ID of each service, and may change at any time."""
    return lambda user: frozenset(service for service, owner in owners.items() if owner == user)


def of_everyone(service: str) -> Services:
    """Return the decision of a socket that belongs to one service: every process that can open it gets the service."""
    return lambda _: frozenset({service})


class ServedSocket(Struct, frozen=True):
    """A socket, and the services that a user can get there."""

    where: UnixSocket
    services: Services
    streams: Streams = field(default_factory=Streams)


class Source(Protocol):
    """The identities of this host. A changed decision also needs a new version, to reach the open streams."""

    @property
    def identities(self) -> Identities:
        """The newest identities."""
        ...

    async def changed(self, seen: int) -> None:
        """Return as soon as the version is above ``seen``."""
        ...


class Granted(Struct, frozen=True):
    """The identities that a caller may have now."""

    version: int
    bundle: TrustBundle
    leaves: tuple[Leaf, ...]  # by name of the service; the first one is the default identity
    services: tuple[str, ...] = ()  # in the same order, also those without a leaf
    bundles: Bundles = Bundles()  # only with the partners that name one of them

    @property
    def foreign(self) -> Foreign:
        """The roots of those partners."""
        return foreign_of(self.bundles, self.services)


class Caller(Struct, frozen=True):
    """A process that is connected to a socket."""

    user: int
    services: Services
    source: Source
    streams: Streams = field(default_factory=Streams)

    def granted(self, *, needs_leaf: bool = True) -> Granted:
        """Decide which identities the caller may have; PermissionDenied if there are none, Unavailable until they arrive.

        The default identity must have arrived. Otherwise another service would take its place for a while. Without
        ``needs_leaf``, the roots of a known CA are enough: the caller may have a leaf from before a restart of the agent.
        """
        services = tuple(sorted(self.services(self.user)))
        if not services:
            raise PermissionDenied(
                f"no identity for user {self.user}; name the user in a workload block of the workload agent"
            )
        known = self.source.identities
        bundles = Bundles(known.bundles.jwt_keys, known.bundles.of(services))
        if known.bundle and known.trust and not needs_leaf and services[0] not in known.leaves:
            return Granted(known.version, known.bundle, (), services, bundles)
        if known.bundle is None or services[0] not in known.leaves:
            raise Unavailable(f"the workload agent has no certificate for {services[0]} yet")
        leaves = tuple(known.leaves[each] for each in services if each in known.leaves)
        return Granted(known.version, known.bundle, leaves, services, bundles)
