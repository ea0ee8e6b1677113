"""Gives an agent a state file of its own if an agent of other services runs with the same one.

The path of that file names an agent in its reports. With one name, each agent would end the services of the other, and a
revocation would not wait for them. An agent shows its services by shared locks on the directory, as in ``occupancy``.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
from contextlib import suppress
from pathlib import Path

import structlog
from msgspec.structs import replace

from caserver.common.file_types import exists
from caserver.host.workload.occupancy import byte_lock, is_locked
from caserver.host.workload.settings import Settings

_BYTES = 1 << 32  # of one state file; the name of a service selects one
_FIRST = 1 << 56  # the bytes below belong to ``occupancy``

_log = structlog.get_logger("caserver.workload")


class StateClaim:
    """Chooses the state file at the start, and keeps it through reloads. Without locks in the file system, it does nothing."""

    def __init__(self) -> None:
        self._chosen: dict[Path, Path] = {}  # by the configured file
        self._descriptor: int | None = None

    def applied(self, settings: Settings) -> Settings:
        """Return the settings with the chosen file. It blocks."""
        if (configured := settings.state_file) is None:  # it is beside the files or the socket of a service
            return settings
        with suppress(OSError):
            self._claim(configured, [each.service for each in settings.workloads])
        return replace(settings, state_file=self._chosen.get(configured, configured))

    def _claim(self, configured: Path, services: list[str]) -> None:
        self.close()
        self._descriptor = descriptor = os.open(configured.parent, os.O_RDONLY | os.O_DIRECTORY)
        fcntl.flock(descriptor, fcntl.LOCK_EX)  # two agents may start together
        try:
            if configured not in self._chosen:
                self._chosen[configured] = _free_file(descriptor, configured, services)
            for service in services:
                fcntl.fcntl(
                    descriptor, fcntl.F_OFD_SETLK, byte_lock(fcntl.F_RDLCK, _byte(self._chosen[configured], service))
                )
        finally:
            fcntl.flock(descriptor, fcntl.LOCK_UN)

    def close(self) -> None:
        """Release the locks."""
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None


def _free_file(directory: int, configured: Path, services: list[str]) -> Path:
    """A file that an agent once took stays its own, so that the order of the next starts changes no name."""
    own = [configured.with_name(f"{configured.name}-{_number(each, 4):08x}") for each in sorted(services)]
    if former := next(filter(exists, own), None):
        return former
    is_successor = any(is_locked(directory, _byte(configured, each)) for each in services)  # as during a restart
    if is_successor or not is_locked(directory, _first_byte(configured), _BYTES):
        return configured
    _log.info("an agent of other services has the state file, so this one keeps its own", state_file=own[0])
    return own[0]


def _first_byte(file: Path) -> int:
    return _FIRST + _number(file.name, 3) * _BYTES


def _byte(file: Path, service: str) -> int:
    """All releases must compute the same byte."""
    return _first_byte(file) + _number(service, 4)


def _number(text: str, size: int) -> int:
    return int.from_bytes(hashlib.sha256(os.fsencode(text)).digest()[:size])
