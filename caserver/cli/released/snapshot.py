"""``snapshot save`` and ``restore``, with Consul's texts."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from functools import partial

from caserver.cli.frame.flags import Parsed
from caserver.cli.storage.snapshot import BACKUP, RESTORE, Saved, print_saved, restore, save
from caserver.cli.storage.snapshot_file import named_file


def _save(parsed: Parsed, environ: Mapping[str, str]) -> None:
    """The file has no default, and a folder that cannot restore the backup causes only a warning."""
    print_saved(parsed, save(parsed, environ, named_file(parsed)), _saved_text)


def _saved_text(saved: Saved) -> str:
    done = "Saved" if saved.is_useless else "Saved and verified"
    return f"{done} snapshot to index {saved.server_index}"


COMMANDS = (
    replace(BACKUP, run=_save),
    replace(RESTORE, run=partial(restore, success="Restored snapshot", is_first=True)),
)
