"""The settings that are installed on a machine, merged as the program merges them, but not checked."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from caserver.cli.files import places
from caserver.cli.setup.machine import Machine
from caserver.client import ClientError
from caserver.common.settings.sources import Keys, gather
from caserver.host.workload.joining import host_id


@dataclass(frozen=True, slots=True)
class Installed:
    """Merged settings. Unless ``is_complete``, a file could not be read, and a key may only seem to be missing."""

    merged: Mapping[str, object]
    is_complete: bool

    @classmethod
    def read(cls, machine: Machine, path: str = places.CONFIGS, *, planned: Sequence[str] = ()) -> Installed:
        """Read a file or directory, if it exists, and then the texts of files that are ``planned``."""
        paths = [str(machine.at(path))] if os.path.lexists(machine.at(path)) else []
        found = gather(paths, flags={}, environ={}, keys=Keys((), (), ()), pieces=planned)
        return cls(found.values, not found.incomplete)

    def texts(self, key: str) -> list[str]:
        """Return the values of a dotted key; ``*`` stands for each block."""
        found: list[object] = [self.merged]
        for name in key.split("."):
            tables = [each for each in found if isinstance(each, Mapping)]
            found = [value for each in tables for known, value in each.items() if name in ("*", known)]
        return [str(each) for each in found if each]

    def text(self, key: str, default: str = "") -> str:
        """Return the value of a dotted key."""
        return next(iter(self.texts(key)), default)

    @property
    def data_dir(self) -> str:
        """Return the directory of a server's data."""
        return self.text("data_dir", places.DATA)


def joined_host(machine: Machine) -> str | None:
    """Return the ID of this host; None if it has not joined, or its state cannot be read."""
    try:
        return host_id(machine.at(places.STATE))
    except ClientError, OSError:
        return None
