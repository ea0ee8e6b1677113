"""One wait for holders: when to look again, and when they have stalled. ``revoke`` and ``rotate -wait`` share it."""

from __future__ import annotations

from collections.abc import Callable

from caserver.cli.ca.holder_narrator import WaitNarrator
from caserver.cli.ca.holders import Progress

STALLED_AFTER = 45  # seconds without progress after the window; a host whose server hangs follows after 36 s
_PAUSE_MIN = 0.25  # seconds between two requests
_PAUSE_MAX = 10.0
# Unless the leader takes the steps, each request may cause a census, so the pause grows with the holders.
# Those that need a leaf keep the servers busy, too.
_HOLDERS_PER_SECOND = 4000
_LEAVES_PER_SECOND = 1000
# Below these limits, the next confirmation may be the last.
_FEW = 100  # holders
_SOON = 3  # seconds of the window


class Wait:
    """The wait for one task of the holders."""

    def __init__(self, first: Progress, pause: Callable[[float], None], narrator: WaitNarrator) -> None:
        self._pause = pause
        self._narrator = narrator
        self._fewest = first.awaited
        self._window = first.window
        self._idle = 0.0
        narrator.begin()

    @property
    def has_stalled(self) -> bool:
        """Whether nothing has moved for ``STALLED_AFTER`` seconds."""
        return self._idle >= STALLED_AFTER

    def pause(self, progress: Progress) -> float:
        """Show the progress, and wait until the next look; return the seconds."""
        seconds = _until_next_look(progress)
        self._narrator.show(progress, seconds)
        self._pause(seconds)
        self._idle += seconds
        return seconds

    def note(self, progress: Progress, *, is_patient: bool) -> bool:
        """Take the next answer, and return whether a holder has moved. ``is_patient``: also wait for planned moves.

        Only a new minimum is progress, so that a holder which goes back and forth does not keep the command waiting.
        """
        has_moved = progress.awaited < self._fewest
        is_planned = is_patient and progress.planned_seconds
        if has_moved or is_planned or progress.timers or progress.window != self._window:
            self._idle = 0.0
        self._fewest = min(self._fewest, progress.awaited)
        self._window = progress.window
        return has_moved


def _until_next_look(progress: Progress) -> float:
    leaves = progress.awaited if progress.step == "rotate" else 0
    seconds = min(1 + leaves // _LEAVES_PER_SECOND, progress.window or _PAUSE_MAX)
    is_step_due = progress.leader_goes_on and progress.is_complete and not progress.timers
    may_be_last = progress.awaited < _FEW or progress.leader_goes_on  # the leader counts rarely until the last one
    if (progress.moving or is_step_due) and may_be_last and progress.window <= _SOON:
        seconds = _PAUSE_MIN
    holders = 0 if progress.leader_goes_on else progress.awaited + progress.skipped + progress.up_to_date
    return float(min(max(seconds, holders / _HOLDERS_PER_SECOND), _PAUSE_MAX))
