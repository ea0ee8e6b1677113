"""The clocks of a client. Those of the host and of the servers may be wrong, so every deadline is monotonic."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

SKEW = 30.0  # seconds by which right clocks may differ
_PRECISION = 2.0  # seconds; the header Date has whole ones, and needs time to arrive
_BACKDATED, _BACKDATED_MAX = 60.0, 180.0  # seconds from the NotBefore of a leaf to its arrival


class Now(Struct, frozen=True):
    """A reading of the two clocks of this host."""

    monotonic: float
    wall: float  # epoch seconds


class ServerClock(Struct, frozen=True):
    """The time of the servers: that of the last answer, unless a new leaf has contradicted it."""

    offset: float | None = None  # of the answering server from the monotonic clock; None before its first answer
    correction: float = 0.0  # by which the leader is ahead of that server

    def ahead(self, now: Now) -> float:
        """Return the seconds from the monotonic clock to this one. Before the first answer, the host's clock counts."""
        return now.wall - now.monotonic if self.offset is None else self.offset + self.correction

    def at(self, now: Now) -> float:
        """Return the time in epoch seconds."""
        return now.monotonic + self.ahead(now)

    def jump(self, time: float, now: Now) -> float:
        """Return by how many seconds an answer is later than expected. A suspension stops the monotonic clock."""
        return time + self.correction - self.at(now)

    def differs(self, now: Now) -> bool:
        """Return whether the answering server has another time than the host."""
        return abs(self.jump(now.wall, now)) > SKEW

    def answered(self, time: float, now: Now) -> ServerClock:
        """Return the clock after an answer with this time."""
        jump = abs(self.jump(time, now))
        if self.offset is not None and jump <= _PRECISION:
            return self
        return ServerClock(time - now.monotonic, self.correction if jump <= SKEW else 0.0)

    def signed(self, not_before: float, now: Now) -> ServerClock:
        """Return the clock after a new leaf. It tells the leader's time, which decides between host and follower."""
        plain = replace(self, correction=0.0)
        age = plain.at(now) - not_before
        if -SKEW <= age <= _BACKDATED_MAX or not self.differs(now):
            return plain
        return replace(self, correction=_BACKDATED - age)
