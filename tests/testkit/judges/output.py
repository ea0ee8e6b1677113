"""Finds the noise in what a command has printed in a cluster that has only ever run this release."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection
from importlib.metadata import version

_WARNING = re.compile(r"(Warnings?|Note):|WARN |\S+ \[(WARN|ERROR)]")  # the last one is a line of a log
_HISTORY = re.compile(r"(?<![\d.])0\.\d+\.\d+(?![.\d])|(earlier|older|former) (release|host|agent)|level \d|Vault")
_VARYING = re.compile(r"(?<=Waiting up to )\d+|\d{4}-\d\d-\d\dT[\d:.]+Z")
_WORDS = re.compile(r"[a-z]+ [a-z]+ [a-z]+")


def noise(printed: str, allowed: Collection[str] = ()) -> list[str]:
    """Return a finding for each warning, each piece of history, and each repeated sentence.

    A line that matches one of the ``allowed`` patterns may be a warning or history, but even then not the last line.
    """
    lines = [line.strip() for line in printed.splitlines() if line.strip()]
    unexcused = [line for line in lines if not any(re.search(pattern, line) for pattern in allowed)]
    found = [f"a warning: {line}" for line in unexcused if _WARNING.match(line)]
    found += [f"history: {line}" for line in unexcused if _HISTORY.search(line.replace(version("caserver"), ""))]
    sentences = Counter(_VARYING.sub("", line) for line in lines if _WORDS.search(line))
    found += [f"repeated: {line}" for line, count in sentences.items() if count > 1]
    return found + [f"a warning is the last line: {line}" for line in lines[-1:] if _WARNING.match(line)]
