"""Opens stored lines, and tells a dead line from a key service that does not work here.

The messages of key services differ, so only a trial decides: a line is dead if its commands seal and open a random value,
but do not open the line. A key that was deleted without a successor fails that trial, just like a service that is down.
"""

from __future__ import annotations

from typing import NamedTuple

from caserver.common.environment import Entropy
from caserver.common.text.fields import Secret
from caserver.server.keys.keyring import generate_secret
from caserver.server.keys.sealed_secret.lines import is_sealed, key_id
from caserver.server.keys.sealed_secret.sealing import SealFailed, Sealing, opened, sealed

_Commands = tuple[tuple[str, ...], ...]


class Unopened(NamedTuple):
    """Why a line has not opened."""

    reason: str
    is_dead: bool  # otherwise the commands do not work here, and nothing is known about the line


class Opener:
    """Remembers each result, so that a key service that hangs delays a command only once."""

    def __init__(self, entropy: Entropy) -> None:
        self._entropy = entropy
        self._results: dict[tuple[Secret, _Commands], Secret | Unopened] = {}
        self._outages: dict[_Commands, Unopened] = {}

    def open(self, line: Secret, sealing: Sealing | None) -> Secret | Unopened:
        """Return the secret in a line of either form, or why there is none."""
        try:
            key_id(line)
        except ValueError as exc:
            return Unopened(str(exc), is_dead=True)
        if not is_sealed(line):
            return line
        commands = (sealing.seal_with, sealing.open_with) if sealing else ()
        if (line, commands) not in self._results:
            result = self._outages.get(commands) or self._judged(line, sealing)
            if isinstance(result, Unopened) and not result.is_dead:
                self._outages[commands] = result
            self._results[line, commands] = result
        return self._results[line, commands]

    def _judged(self, line: Secret, sealing: Sealing | None) -> Secret | Unopened:
        first = _attempt(line, sealing)
        if not isinstance(first, Unopened):
            return first
        try:
            sealed([Secret(generate_secret(self._entropy))], sealing)
        except SealFailed:
            return Unopened(first.reason, is_dead=False)
        return _attempt(line, sealing)  # the first attempt may have met the end of an outage


def _attempt(line: Secret, sealing: Sealing | None) -> Secret | Unopened:
    try:
        return opened([line], sealing)[0]
    except SealFailed as exc:
        return Unopened(str(exc), is_dead=True)
