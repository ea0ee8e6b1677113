"""The open streams of the sockets, and the identities that their clients have taken."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from typing import Literal

from msgspec import Struct

from caserver.client.effect import Chain, Roots
from caserver.client.leaf import Leaf, TrustBundle
from caserver.common.environment import Clock, SystemClock

RETURNS_WITHIN = 35.0  # seconds; Envoy and go-spiffe look for a restarted agent after up to 30

Subscription = tuple[str, Literal["leaf", "roots"]]  # a service, and the part of its identity that a client follows


class Message(Struct, frozen=True):
    """The parts of identities in one answer."""

    leaves: tuple[Leaf, ...] = ()
    bundle: TrustBundle | None = None  # None if it lacks the roots of our trust domain


class Stream:
    """One call of the Workload API or of SDS. Envoy has one for the leaf, and one for the roots."""

    def __init__(self, on_change: Callable[[], object], *, acknowledges: bool = False) -> None:
        self._on_change = on_change
        self.acknowledges = acknowledges  # its client says whether it has loaded a message
        self._services: Collection[str] = ()
        self._sent = self._taken = Message()
        self.is_waiting = False  # for the client to take the last message
        self.is_rejected = False  # until it takes one

    @property
    def services(self) -> Collection[str]:
        """The services that depend on it."""
        leaves = [each.service for each in self._sent.leaves]
        return leaves if leaves and self._sent.bundle is None else self._services

    @property
    def uses(self) -> set[Subscription]:
        """The parts of identities that it carries."""
        leaves: set[Subscription] = {(each.service, "leaf") for each in self._sent.leaves}
        return leaves.union((each, "roots") for each in self._services if self._sent.bundle is not None)

    def chains(self, service: str) -> list[Chain | None]:
        """Return the chain of a service that the client has; None if that is unknown, nothing if it wants none."""
        taken = next((each.chain for each in self._taken.leaves if each.service == service), None)
        return [taken for each in self._sent.leaves if each.service == service]

    def bundles(self) -> list[Roots | None]:
        """Return the same for the roots."""
        taken = frozenset(self._taken.bundle.roots) if self._taken.bundle else None
        return [] if self._sent.bundle is None else [taken]

    def serve(self, services: Collection[str]) -> None:
        """Note the services of the client."""
        if services != self._services:
            self._services = services
            self._on_change()

    def send(self, message: Message) -> None:
        """Note an answer."""
        self._sent, self.is_waiting = message, True
        self._on_change()

    def take(self) -> None:
        """Note that the client has the last answer."""
        self._taken, self.is_waiting, self.is_rejected = self._sent, False, False
        self._on_change()

    def reject(self) -> None:
        """Note that the client has refused the last answer, and keeps the one before."""
        self.is_waiting, self.is_rejected = False, True
        self._on_change()


class Streams:
    """The streams of all sockets, on one event loop."""

    def __init__(self, on_change: Callable[[], object] = lambda: None, clock: Clock | None = None) -> None:
        self._on_change = on_change
        self.clock = clock or SystemClock()
        self._open: dict[Stream, None] = {}
        self._expected: dict[Subscription, float] = {}  # monotonic; until when

    def expect(self, uses: Collection[Subscription]) -> None:
        """Count the clients of an earlier agent until they are back. They go on with its identities meanwhile."""
        self._expected |= dict.fromkeys(uses, self.clock.monotonic() + RETURNS_WITHIN)
        self._on_change()

    def expected(self) -> dict[Subscription, float]:
        """Return the uses whose clients have not returned yet, each with the end of the wait."""
        if self._expected:
            now, present = self.clock.monotonic(), self._present()
            self._expected = {each: end for each, end in self._expected.items() if end > now and each not in present}
        return self._expected

    def uses(self) -> set[Subscription]:
        """Return the uses of present and expected clients."""
        return self._present().union(self.expected())

    def _present(self) -> set[Subscription]:
        return {use for each in self._open for use in each.uses}

    @contextmanager
    def opened(self, *, acknowledges: bool = False) -> Iterator[Stream]:
        """Count a stream until the block ends."""
        stream = Stream(self._on_change, acknowledges=acknowledges)
        self._open[stream] = None
        try:
            yield stream
        finally:
            del self._open[stream]
            self._on_change()

    def by_service(self) -> dict[str, list[Stream]]:
        """Return the streams on which each service depends."""
        found: dict[str, list[Stream]] = {}
        for stream in self._open:
            for service in stream.services:
                found.setdefault(service, []).append(stream)
        return found
