"""A clock that running programs share, and that a test moves. The clock of the machine stays."""

from __future__ import annotations

import mmap
import subprocess
import time
from pathlib import Path


class MovedClock:
    """Builds ``moved_clock.c`` in a directory that all users can read."""

    def __init__(self, directory: Path) -> None:
        self.ahead, self._file, library = 0, directory / "seconds", directory / "moved_clock.so"
        subprocess.run(["cc", "-shared", "-fPIC", "-O", "-o", library, Path(__file__).with_suffix(".c")], check=True)
        self._file.write_bytes(bytes(8))
        for each in (self._file, library):
            each.chmod(0o644)
        self.wall = {"LD_PRELOAD": str(library), "MOVED_CLOCK": str(self._file)}  # variables of a program
        self.steady = {**self.wall, "MOVED_CLOCK_STEADY": "1"}  # its timers run out, too

    def now(self) -> float:
        return time.time() + self.ahead

    def advance(self, seconds: int) -> None:
        self.ahead += seconds
        with self._file.open("r+b") as file, mmap.mmap(file.fileno(), 0) as shared, memoryview(shared) as view:
            view.cast("q")[0] = self.ahead  # one store, so that nobody reads half of it
