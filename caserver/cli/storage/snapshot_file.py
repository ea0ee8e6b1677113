"""The file in the argument of ``backup``, ``backup inspect`` and ``restore``."""

from __future__ import annotations

from pathlib import Path

from caserver.cli.files.standard_streams import input_path
from caserver.cli.frame.failures import Action, ActionFailed, Phrase
from caserver.cli.frame.flags import CommandFailed, Parsed
from caserver.common.text.text_files import NotAPath


def named_file(parsed: Parsed) -> Path:
    """Return the only argument; CommandFailed. A dash that names an output was replaced before the command began."""
    if not parsed.arguments:
        raise CommandFailed("Missing FILE argument")
    if len(parsed.arguments) > 1:
        raise CommandFailed(f"Too many arguments (expected 1, got {len(parsed.arguments)})")
    return Path(input_path(parsed.arguments[0]))


def unopened(source: Path, exc: OSError) -> CommandFailed:
    """Return the failure for a file that does not open."""
    if isinstance(exc, NotAPath):
        return ActionFailed(Action("open the backup"), exc)
    reason = (exc.strerror or str(exc)).lower()
    return CommandFailed(Phrase("Cannot open the backup: {file}: {reason}", file=source, reason=reason))
