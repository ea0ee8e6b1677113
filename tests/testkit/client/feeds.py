"""Runs a feed against a small CA in this process, and waits for its leaves."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from caserver.client.feed import Feed
from caserver.client.leaf import Identities
from caserver.client.servers import Servers
from caserver.common.environment import Clock
from tests.testkit.doubles.fake_ca import FakeCA, serving
from tests.testkit.doubles.fakes import ManualClock, SeededEntropy
from tests.testkit.waiting import HANG_LIMIT

HOUR = 3600.0


@contextmanager
def feeding(
    ca: FakeCA, *services: str, start_with: Identities | None = None, clock: Clock | None = None
) -> Iterator[Feed]:
    with serving(ca) as address:
        feed = Feed(
            Servers([address]), services, start_with=start_with, clock=clock or ca.clock, entropy=SeededEntropy()
        )
        try:
            yield feed
        finally:
            feed.close()


def until(feed: Feed, holds: Callable[[Identities], bool]) -> Identities:
    found = feed.identities
    while not holds(found):
        newer = feed.wait(found.version, HANG_LIMIT)
        assert newer.version > found.version, f"no change in time; problem of web: {feed.problem('web')}"
        found = newer
    return found


def leaves(feed: Feed, *services: str) -> Identities:
    """Wait until all these services have a leaf."""
    return until(feed, lambda found: set(services) <= set(found.leaves))


def replaced(feed: Feed, before: Identities, service: str = "web") -> Identities:
    """Wait until a service has another leaf than before."""
    return until(feed, lambda found: found.leaves[service] != before.leaves[service])


def advance(ca: FakeCA, seconds: float) -> None:
    """Move the clock, and let the feed read it, as the end of a blocking query does."""
    assert isinstance(ca.clock, ManualClock)
    ca.clock.jump(seconds)
    ca.wake()
