"""Ends the grace of a fault whose source does not know its age, such as a server that is always a little behind."""

from __future__ import annotations

from math import inf

from caserver.health.judgement import Judgement
from caserver.health.ready_codes import GRACE

# Their ages are exact, and each step of a rolling restart causes them anew.
_RECURRING = {"NoLeader", "ServerUnreachable"}
_GAP_MAX = 35.0  # seconds between two looks; after a longer gap, the fault may be a new one


class Sightings:
    """The pending findings of this server's latest look."""

    def __init__(self) -> None:
        self._since: dict[tuple[str, str], float] = {}  # by code and subject; monotonic
        self._looked_at = -inf

    def aged(self, judgement: Judgement, now: float) -> Judgement:
        """Note a look. A pending finding becomes a failure if every look has found it for ``GRACE`` seconds."""
        former = self._since if now - self._looked_at <= _GAP_MAX else {}
        pending = {
            check: (check.code, check.subject)
            for check in judgement.checks
            if check.is_pending and check.code not in _RECURRING
        }
        self._since = {key: former.get(key, now) for key in pending.values()}
        # Two looks alone may have met two short faults.
        seen_twice = {key for key, since in former.items() if since < self._looked_at}
        self._looked_at = now
        overdue = {check for check, key in pending.items() if key in seen_twice and now - former[key] >= GRACE}
        checks = [check._replace(is_pending=False) if check in overdue else check for check in judgement.checks]
        return judgement._replace(checks=checks)
