"""Where the search begins, and which events it combines from there.

Each level of depth multiplies the time by about half the number of events. So a few situations try all events, and the others
go deep with the events that act on each other.
"""

from dataclasses import dataclass

from caserver.server.state.stored.level_numbers import HIGHEST_LEVEL
from tests.features.search.events import EVENTS


@dataclass(frozen=True)
class Situation:
    story: tuple  # that leads to it
    events: tuple
    quick: int = 0  # depth in the quick tests
    slow: int = 0
    level: int = HIGHEST_LEVEL

    @classmethod
    def of(cls, story, events, **options):
        """Take the names of events with commas between them, as a report has them."""
        return cls(_names(story), _names(events), **options)


def _names(text):
    return tuple(name.strip() for name in text.split(",") if name)


ALL = ", ".join(EVENTS)
SITUATIONS = {  # the quick tests search the first four
    "blocked": Situation.of("backup, front goes away, revoke", ALL, quick=1, slow=1),
    "withdrawn": Situation.of("revoke, backup, leader looks, front fails, leader looks", ALL, quick=0, slow=2),
    "roots": Situation.of(
        "front goes away",
        "revoke, -force, rotate, undo, distrust, withdraw, records are lost",
        quick=2,
        slow=3,
    ),
    "failures": Situation.of(
        "front fails, revoke, backup, front goes away",
        "-skip-away, records are lost, restore, restore into new cluster, front returns and is slow, front is repaired, "
        "front goes away",
        quick=2,
        slow=4,
    ),
    "skips": Situation.of(
        "front goes away, revoke",
        "-skip-away, dismiss front, leader looks, front returns and fails, front returns and is slow, front goes away, "
        "records are lost, revoke -service",
        quick=3,
        slow=5,
    ),
    "presence": Situation.of(
        "front is slow, db fails, revoke",
        "-skip-away, leader looks, election, records were just lost, front goes away, db goes away, db is repaired",
        quick=2,
        slow=4,
    ),
    "stops": Situation.of(
        "revoke",
        "leader looks, -skip-away, front stops its agent, front shuts down, front returns and is slow, "
        "front is repaired, records are lost",
        quick=2,
        slow=4,
    ),
    "unverified": Situation.of(
        "",
        "revoke, leader looks, -force, front loads nothing, front closes its port, front drops its service, "
        "front greets before TLS, front loses its grant, records are lost",
        quick=3,
        slow=4,
    ),
    "orders": Situation.of(
        "front loads nothing, revoke, -settle=1h",
        "leader looks, step by hand, -hold, -continue, -force, 1 hour passes, election",
        quick=3,
        slow=7,
    ),
    "repetitions": Situation.of(
        "revoke -service, leader looks, leader looks, command gives up",
        "leader looks, command gives up, revoke -service, revoke -all, -hold, backup, restore, records are lost",
        quick=2,
        slow=4,
    ),
    "cert": Situation.of(
        "cert, revoke",
        "cert, leader looks, -skip-away, -force, dismiss laptop, dismiss unknown holders, records are lost",
        quick=2,
        slow=4,
    ),
    "restarts": Situation.of(
        "cert, backup, revoke",
        "servers restart, servers have just crashed, leader looks, -skip-away, restore, front fails, front goes away, "
        "front shuts down, front returns and is slow",
        quick=2,
        slow=4,
    ),
    "restores": Situation.of(
        "backup, front goes away",
        "revoke -skip-away, leader looks, -force, backup, restore, restore into new cluster, front is repaired",
        quick=2,
        slow=4,
    ),
    "expiry": Situation.of(
        "front fails, db goes away, 40 hours pass",
        "revoke, -force, leader looks, rotate, 40 hours pass, front goes away, records are lost",
        quick=1,
        slow=3,
    ),
    "company": Situation.of(
        "company root",
        "revoke, revoke -all, leader looks, -force, rotate, undo, front fails",
        quick=1,
        slow=3,
    ),
    "by-hand": Situation.of(
        "revoke by hand",
        "step by hand, leader looks, -force, withdraw, front fails, front goes away, front is repaired, records are lost",
        quick=2,
        slow=5,
    ),
}
