"""How long the next blocking query for the roots waits, and when its connection is replaced. Times are monotonic.

A host has one connection. So the query ends when the next call is expected, and lasts long if none is.
"""

from __future__ import annotations

from collections.abc import Callable
from math import ceil, inf
from typing import NamedTuple

# Seconds. Common proxies end a silent request after 60.
WAIT, _WAIT_MIN = 25, 3  # of a poll, and between two signs of life
LATE = 10.0  # by which an answer or a sign of life may be late; a silent server is left after WAIT + LATE
LONGEST = 1800.0  # of a query with signs of life; a host logs in as often
SHORT = 1.0  # of a query while a change is pending
PENDING_MAX = 30.0  # after which a pending change is no longer expected to end soon; a command may hang
POLLING = 3600.0  # without signs of life, after they have not arrived
_CHANGE_LASTS = 600.0  # in which a fleet follows a change of the roots
CALLS_MAX = 40  # on one connection; then the name of the server is resolved and its certificate verified again
# Least and most seconds until a host returns to its first choice. A change of the roots begins them again.
RETURN_AFTER = (_CHANGE_LASTS, LONGEST)
_PROOF = 2  # signs that show that the way is open; some proxies pass only the first one


class Limits(NamedTuple):
    """When a client gives up a connection, or opens a second one. Times are seconds."""

    calls: int  # on one connection
    busy: float  # for which a call and a query wait for the connection of each other
    answer: float  # that every call and query gets at least


USUAL = Limits(CALLS_MAX, 2.0, 0.0)
# A whole fleet calls after a change of the roots. If slow answers caused handshakes, the answers would get slower still.
IN_CHANGE = Limits(5 * CALLS_MAX, 10.0, 30.0)


class Wait(NamedTuple):
    """The plan of one query."""

    seconds: float  # until its end, if nothing changes
    silence: float  # seconds until the server answers or sends a sign of life
    digest: str  # of the last answer; empty for a poll
    timeout: float  # seconds of silence after which the server counts as lost

    @property
    def parameters(self) -> dict[str, str]:
        """The same for the URL. A server that sends no signs reads only ``wait``."""
        signs = {"digest": self.digest, "longest": f"{self.seconds:g}s"} if self.digest else {}
        return {"wait": f"{self.silence:g}s", **signs}


class Waits:
    """The memory of one client. Only the thread of its queries plans."""

    def __init__(self, chance: float = 0.0) -> None:
        """``chance`` is a random number from 0 to 1, so that the hosts of a failed server do not return together."""
        self._return_after = RETURN_AFTER[0] + chance * (RETURN_AFTER[1] - RETURN_AFTER[0])
        self._displaced_at = inf  # since when the queries go to another server than the first choice
        self._sources: list[Callable[[], float]] = []
        self._pending_since: dict[int, float] = {}  # by position of the source
        self._wait = WAIT
        self._index, self._changed_at, self._polls_until = "", -inf, -inf

    def expect(self, source: Callable[[], float]) -> None:
        """See ``Servers.expect``."""
        self._sources.append(source)

    def until_call(self, now: float) -> float:
        """Return the seconds until the next expected call; 0 while a change is pending."""
        left, since = [max(each(), 0.0) for each in tuple(self._sources)], self._pending_since
        self._pending_since = since = {at: since.get(at, now) for at, each in enumerate(left) if not each}
        return min((each for at, each in enumerate(left) if each or now < since[at] + PENDING_MAX), default=inf)

    def returns(self, now: float, *, is_first_choice: bool) -> bool:
        """Note the server of the next query, and return whether the client should try its first choice instead.

        That costs a handshake, so it waits for a quiet moment.
        """
        self._displaced_at = inf if is_first_choice else min(self._displaced_at, now)
        if self._until_return(now) > 0 or self.until_call(now) <= USUAL.busy:
            return False
        self._displaced_at = inf
        return True

    def _until_return(self, now: float) -> float:
        return max(self._displaced_at, self._changed_at) + self._return_after - now

    def plan(self, now: float, digest: str) -> Wait:
        """Plan a query. With the ``digest`` of the last answer, it may ask for signs of life."""
        seconds = ceil(min(self.until_call(now) or SHORT, max(self._until_return(now), WAIT), LONGEST) * 100) / 100
        silence = min(seconds, self._wait)
        timeout = max(silence + LATE, self.limits(now).answer)
        if digest and seconds > silence and now >= self._polls_until:
            return Wait(seconds, silence, digest, timeout)
        return Wait(silence, silence, "", timeout)

    def probe(self, now: float) -> Wait:
        """Plan a query that has waited in vain for the connection of a call. It only finds out whether the server hangs."""
        return Wait(SHORT, SHORT, "", WAIT + LATE - self.limits(now).busy)

    def answered(self, now: float, index: str) -> None:
        """Note the index of the roots in an answer."""
        if self._index not in {"", index}:
            self._changed_at, self._pending_since = now, {}
        self._index = index

    def failed(self, now: float, wait: Wait, *, after: float, signs: int, is_proxy_timeout: bool) -> None:
        """Adapt to a proxy, after a query has failed ``after`` seconds with so many signs of life."""
        if is_proxy_timeout and not signs:
            self._wait = max(self._wait // 2, _WAIT_MIN)
        if wait.digest and (is_proxy_timeout or (signs < _PROOF and after > wait.silence - 1)):
            self._polls_until = now + POLLING

    def limits(self, now: float) -> Limits:
        """Return the limits in force."""
        return IN_CHANGE if now < self._changed_at + _CHANGE_LASTS else USUAL
