"""The settings that are installed on a machine. A faulty file gives its readable part, so it never blocks a repair."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from caserver.cli import places
from caserver.cli.machine import Machine
from caserver.config import document


@dataclass(frozen=True, slots=True)
class Installed:
    """The values of each file, in the order in which a server reads them."""

    files: Sequence[Mapping[str, object]]

    @classmethod
    def read(cls, machine: Machine, path: str = places.CONFIGS) -> Installed:
        """Read a file, or the files of a directory."""
        top = machine.at(path)
        files = sorted(top.glob("*")) if os.path.isdir(top) else [top]  # noqa: PTH112 - Path raises if it is closed
        return cls([values for each in files if (values := document.read(each).values)])

    def values(self, key: str) -> Iterator[object]:
        """Yield all values of a dotted key; ``*`` stands for each block."""
        for values in self.files:
            found: list[object] = [values]
            for name in key.split("."):
                tables = [each for each in found if isinstance(each, Mapping)]
                found = [value for each in tables for known, value in each.items() if name in ("*", known)]
            yield from found

    def last(self, key: str, default: str = "") -> str:
        """Return the value that is in force, as text."""
        return str([default, *self.values(key)][-1])

    @property
    def data_dir(self) -> str:
        """Return the directory of a server's data."""
        return self.last("data_dir", places.DATA)

    @property
    def backups(self) -> str:
        """Return the directory of a server's backups."""
        return self.last("snapshot.dir") or places.BACKUPS
