"""Finds the callers that stay at the signing limit, and describes them for operators."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from caserver.health.faults import Fault
from caserver.server.holders.reissue import HOLDER_LEAVES_MAX
from caserver.server.state.stored.acl import ACLState
from caserver.server.state.views.hosts import host_title

LASTS = 60.0  # seconds at the limit after which a caller is reported
PAUSE = 30.0  # seconds without a refusal after which a caller has left the limit; a loop of agents pauses after each
_NAMED_MAX = 3


@dataclass(slots=True)
class Streak:
    """The time that a caller has spent at the limit."""

    caller: str
    since: float  # monotonic
    refused_at: float
    leaves: int = 0  # that it has got since then


class Runaways:
    """The callers that were refused lately. All times are monotonic."""

    def __init__(self) -> None:
        self._streaks: dict[str, Streak] = {}
        self._swept_at = 0.0

    def refused(self, caller: str, now: float) -> None:
        """Note that the limit has refused a caller."""
        if now - self._swept_at > PAUSE:
            self._streaks = {name: each for name, each in self._streaks.items() if now - each.refused_at <= PAUSE}
            self._swept_at = now
        streak = self._streaks.get(caller)
        if streak is None or now - streak.refused_at > PAUSE:
            streak = self._streaks[caller] = Streak(caller, now, now)
        streak.refused_at = now

    def admitted(self, caller: str) -> None:
        """Note that a caller gets a leaf."""
        if (streak := self._streaks.get(caller)) is not None:
            streak.leaves += 1

    def found(self, now: float) -> list[Streak]:
        """Return the callers that stay at the limit, the busiest first.

        When a whole fleet starts, its hosts are refused for long, too. But none of them gets many leaves.
        """
        lasting = (each for each in self._streaks.values() if each.refused_at - each.since >= LASTS)
        found = [each for each in lasting if now - each.refused_at <= PAUSE and each.leaves > HOLDER_LEAVES_MAX]
        return sorted(found, key=lambda each: -each.leaves)


def faults(found: Sequence[Streak], acl: ACLState | None) -> tuple[Fault, ...]:
    """Return a fault if a caller stays at the limit. Without ``acl``, the reason is public and names nobody."""
    if not found:
        return ()
    if acl is None:
        return (Fault("CallerAtLimit", "a caller stays at the signing limit; `caserver doctor` names it"),)
    named = [
        f"{_title(acl, each.caller)} has been at the signing limit for {each.refused_at - each.since:.0f} s "
        f"and got {each.leaves} leaves"
        for each in found[:_NAMED_MAX]
    ]
    more = [f"{len(found) - _NAMED_MAX} more callers are at the limit"] if len(found) > _NAMED_MAX else []
    return (Fault("CallerAtLimit", "; ".join([*named, *more])),)


def _title(acl: ACLState, caller: str) -> str:
    host = acl.host(caller.removeprefix("host ")) if caller.startswith("host ") else None
    return f"host {host_title(host)}" if host else caller
