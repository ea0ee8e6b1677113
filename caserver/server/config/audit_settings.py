"""The ``audit`` table: where this server writes its audit trail."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

from msgspec import Struct

from caserver.server.config.reader import ConfigReader

STDOUT = "stdout"


class AuditSettings(Struct, frozen=True):
    """Destination of the audit trail, and whether leaves depend on it."""

    file: str | None = None  # an absolute path or ``stdout``; None: no audit trail
    required: bool = False  # issue no leaf unless its line is written


def read_audit(reader: ConfigReader, given: Mapping[str, object]) -> AuditSettings:
    """Read the ``audit`` table."""
    fields = reader.section("audit", given)
    file = fields.text("file") or None
    required = fields.flag("required")
    if file is not None and file != STDOUT and not Path(file).is_absolute():
        fields.fault("file", f'"{file}" is not absolute', 'use file = "/var/log/caserver/audit.log", or "stdout"')
    if required and file is None:
        fields.fault("required", "needs audit.file", 'set file = "/var/log/caserver/audit.log"')
    reader.done(fields)
    return AuditSettings(file, required)
