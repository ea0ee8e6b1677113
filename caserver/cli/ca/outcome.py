"""Lets ``doctor`` wait until each pending fault has ended or become a failure.

So a restart causes no failure, and the exit code 0 still means that the next server may be stopped.
"""

from __future__ import annotations

import sys
from collections.abc import Callable

from caserver.cli.ca.checkup import Checkup
from caserver.cli.frame.durations import seconds_of
from caserver.cli.frame.flags import Flag, Kind, Parsed
from caserver.cli.frame.waiting import monotonic, pause
from caserver.cli.printers import progress
from caserver.health.judgement import Judgement
from caserver.health.ready_codes import GRACE
from caserver.pki.checks import Check, Severity

_POLL = 1.0  # seconds
_DEFAULT = GRACE + 5  # seconds

WAIT_FLAG = Flag(
    "wait",
    f"Longest wait for the outcome of a new fault, such as a server that may only restart. The default is {_DEFAULT:g}s.",
    placeholder="duration",
    kind=Kind.DURATION,
)


def longest_wait(parsed: Parsed) -> float:
    """Return the seconds of ``-wait``."""
    seconds = seconds_of(parsed, "wait")
    return _DEFAULT if seconds is None else seconds


def await_outcome(
    checkup: Checkup,
    seconds: float,
    on_pending: Callable[[Check, float], None],
    pause: Callable[[float], None] = pause,
    clock: Callable[[], float] = monotonic,
) -> tuple[Checkup, Judgement]:
    """Return the first look whose worst finding is not pending, or the last one after ``seconds``."""
    ends = clock() + seconds
    tries = True  # only the first and the last look, because each one costs a census
    with progress.shown_on(sys.stderr):
        while True:
            judgement = checkup.judge(tries=tries)
            worst = next(iter(judgement.findings), None)
            if worst is not None and worst.severity is Severity.PENDING and clock() < ends:
                on_pending(worst, seconds)
                pause(_POLL)
                tries = False
            elif tries:
                return checkup, judgement
            else:
                tries = True
            checkup = checkup.again()
