"""The ``snapshot`` table: the automatic backups of this server."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

from msgspec import Struct

from caserver.server.config.known_keys import DEFAULTS
from caserver.server.config.reader import ConfigReader


class SnapshotSettings(Struct, frozen=True):
    """Where and how often this server writes backups."""

    dir: Path | None = None  # None: no backups
    interval: float = DEFAULTS["snapshot.interval"]  # seconds
    retain: int = DEFAULTS["snapshot.retain"]  # files


def read_snapshot(reader: ConfigReader, given: Mapping[str, object]) -> SnapshotSettings:
    """Read the ``snapshot`` table. It never looks at the directory: a hanging disk must not stop a start or a reload."""
    fields, default = reader.section("snapshot", given), SnapshotSettings()
    text = fields.text("dir") or ""
    if "\0" in text or ("snapshot" in reader.settings.values and not text and not reader.incomplete):
        fields.fault("dir", f"{text!r} is not a path" if text else "missing", 'use dir = "/var/lib/caserver-backups"')
    interval = fields.duration("interval", default.interval, low=1.0)
    retain = fields.integer("retain", default.retain, low=1, high=10_000)
    reader.done(fields)
    return SnapshotSettings(Path(text) if text else None, interval, retain)
