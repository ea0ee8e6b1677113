"""Reads a flag that says how long a command waits."""

from __future__ import annotations

from math import inf

from caserver.cli.frame.flags import Parsed, UsageError

_HOUR = 3600


def seconds_of(parsed: Parsed, flag: str) -> float | None:
    """Return the seconds of a flag, or None without it; UsageError unless they are at most an hour."""
    if flag not in parsed.given:
        return None
    seconds = parsed.seconds(flag, inf)
    if not 0 <= seconds <= _HOUR:
        raise UsageError(f'invalid value "{parsed.text(flag)}" for -{flag}: use a duration from 0s to 1h')
    return seconds
