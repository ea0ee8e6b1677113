"""Gives an agent a state file of its own if another agent runs with the same one.

The path of that file names an agent in its reports. With one name, each agent would end the services of the other, and a
revocation would not wait for them. An agent shows itself by a shared lock on the directory, as in ``occupancy``.
"""

from __future__ import annotations

import fcntl
import glob
import hashlib
import os
import re
from contextlib import suppress
from pathlib import Path

import structlog
from msgspec.structs import replace

from caserver.client.state_file import is_no_file
from caserver.common.byte_locks import byte_lock, is_locked
from caserver.common.file_types import exists
from caserver.host.workload.access import STATE_FILE
from caserver.host.workload.files import opened
from caserver.host.workload.settings import Settings

_BYTES = 1 << 32  # of one state file; the mark of an agent selects one
_FIRST = 1 << 56  # the bytes below belong to ``occupancy``
_SUFFIX = "-" + "[0-9a-f]" * 8  # of the file of a further agent; a glob pattern and a regular expression

_log = structlog.get_logger("caserver.workload")


class StateClaim:
    """Chooses the state file at the start, and keeps it through reloads. Without locks in the file system, it does nothing."""

    def __init__(self, mark: str) -> None:
        """``mark`` is equal for each start of one agent, also with other services."""
        self._number = _number(mark, 4)
        self._chosen: dict[Path, Path] = {}  # by the configured file
        self._descriptor: int | None = None

    def applied(self, settings: Settings) -> Settings:
        """Return the settings with the chosen file. It blocks."""
        if (configured := settings.state_file) is None or is_no_file(configured):
            return self.named(settings)  # by default, the state is beside the files or the socket of a service
        with suppress(OSError):
            self._claim(configured)
        return replace(settings, state_file=self._chosen.get(configured, configured))

    def named(self, settings: Settings) -> Settings:
        """Name an agent without a state file by its mark, because nothing could remember who came first.

        A run with -once takes no file, but needs the same name as its agent.
        """
        configured = settings.state_file
        return (
            replace(settings, claimed=self._own_file(configured)) if configured and is_no_file(configured) else settings
        )

    def close(self) -> None:
        """Release the lock."""
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None

    def _claim(self, configured: Path) -> None:
        with opened(configured.parent) as directory:
            fcntl.flock(directory, fcntl.LOCK_EX)  # two agents may start together
            try:
                if configured not in self._chosen:
                    self._chosen[configured] = self._free_file(directory, configured)
                byte = _first_byte(self._chosen[configured]) + self._number
                fcntl.fcntl(directory, fcntl.F_OFD_SETLK, byte_lock(fcntl.F_RDLCK, byte))
                self.close()
                self._descriptor = os.dup(directory)
            finally:
                fcntl.flock(directory, fcntl.LOCK_UN)

    def _own_file(self, configured: Path) -> Path:
        return configured.with_name(f"{configured.name}-{self._number:08x}")

    def _free_file(self, directory: int, configured: Path) -> Path:
        """A file that an agent once took stays its own, so that the order of the next starts changes no name."""
        own, first = self._own_file(configured), _first_byte(configured)
        if exists(own):
            return own
        is_successor = is_locked(directory, first + self._number)  # the former process still runs, as during a restart
        if is_successor or not is_locked(directory, first, _BYTES):
            return configured
        _log.info("another agent has the state file, so this one keeps its own", state_file=own)
        return own


def state_files(state_dir: Path, own: Path) -> list[Path]:
    """Return the state files of all agents of a host."""
    shared = {state_dir / STATE_FILE, own.with_name(re.sub(f"{_SUFFIX}$", "", own.name))}
    further = (each for file in shared for each in file.parent.glob(glob.escape(file.name) + _SUFFIX))
    return sorted({own, *shared, *further})


def _first_byte(file: Path) -> int:
    """All releases must compute the same bytes."""
    return _FIRST + _number(file.name, 3) * _BYTES


def _number(text: str, size: int) -> int:
    return int.from_bytes(hashlib.sha256(os.fsencode(text)).digest()[:size])
