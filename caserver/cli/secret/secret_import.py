"""``caserver secret import``: repair the folder of ``init`` with secrets from a server, or from a copy of the folder.

The key ID names a secret in every form. So any line that opens can replace a line with the same ID, and no other line is dropped.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path

from caserver.cli.calls.api import API
from caserver.cli.files import places
from caserver.cli.files.secret_files import (
    NEW_COPY,
    Folder,
    SecretFile,
    cluster_keys,
    id_of,
    key_ids,
    new_opener,
    to_stored,
    with_former,
)
from caserver.cli.frame.failures import worded
from caserver.cli.frame.flags import CommandFailed, Parsed, UsageError
from caserver.cli.printers.output import complain
from caserver.cli.printers.results import conclude, narrate
from caserver.common.file_types import exists
from caserver.common.text.fields import Secret
from caserver.common.text.quoting import printable
from caserver.common.text.text_files import checked_path, read_text

_UNCHANGED = "Nothing was changed"
_DAMAGED = "damaged.secrets"


class _Secrets:
    """All lines of a folder and of the input."""

    def __init__(self, folder: Folder, given: Sequence[Secret], source: object) -> None:
        self.plain: dict[str, Secret] = {}  # by key ID
        self.damaged: list[Secret] = []  # lines without a key ID
        self.unopened: list[Secret] = []
        opener = new_opener()
        for file in folder.files():
            for line in file.lines(may_be_empty=True):
                if not (key := id_of(line)):
                    self.damaged.append(line)
                elif isinstance(result := opener.open(line, file.sealing), Secret):
                    self.plain[key] = result
                else:
                    self.unopened.append(line)
        for key, line in zip(key_ids(given, source), given, strict=True):
            result = self.plain.get(key) or opener.open(line, folder.former.sealing)
            if not isinstance(result, Secret):
                raise CommandFailed(
                    f"{_UNCHANGED}: key {key} of {source} does not open: {result.reason}\n"
                    f"Check that each agent.hcl in {folder.directory} has the commands that have sealed it. If the sealing key "
                    "has changed or is gone, restart no server: run `caserver secret seal` on a running server, and import "
                    "its new file."
                )
            self.plain[key] = result

    @property
    def dead(self) -> list[str]:
        """The IDs of the secrets that open nowhere. Their lines stay, because a sealing key may return."""
        return [key for key in dict.fromkeys(map(id_of, self.unopened)) if key not in self.plain]


def import_secrets(parsed: Parsed, environ: Mapping[str, str]) -> None:
    """Bring the secrets of a file into the folder of ``init``."""
    if not parsed.text("dir") or len(parsed.arguments) != 1:
        raise UsageError("give -dir with the folder of `caserver init`, and one FILE, or - for standard input")
    try:
        path = None if parsed.arguments[0] == "-" else checked_path(parsed.arguments[0], any_form=True)
        folder = Folder.at(Path(parsed.text("dir")))
        secrets = _Secrets(folder, [*map(Secret, read_text(path).split())], path or "standard input")
        keys = cluster_keys(API(parsed, environ))
        if missing := keys.needed - secrets.plain.keys():
            raise CommandFailed(
                f"{_UNCHANGED}: the cluster uses key {printable(min(missing))}; give {places.SECRET} of one of its servers"
            )
        held = [key for key in keys.held if key in secrets.plain]
        _store(folder, secrets, held)
    except OSError as exc:
        raise CommandFailed(f"Cannot import the secret: {worded(exc)}; correct that, and run this again") from exc
    for key in secrets.dead:
        complain(f"Warning: key {key} in {folder.former.path} does not open; {folder.remedy(folder.former)}")
    narrate(parsed, f"{NEW_COPY}\nThe secret in {folder.directory} opens, and fits the cluster.")
    former = [key for key in secrets.plain if key not in held]
    conclude(parsed, {"Keys": held, "FormerKeys": former, "UnopenedKeys": secrets.dead})


def _store(folder: Folder, secrets: _Secrets, held: Sequence[str]) -> None:
    """Write the former secrets first, so that an interruption loses none."""
    present = [secrets.plain[key] for key in held]
    planned: list[tuple[SecretFile, Sequence[Secret]]] = [(file, present) for file in folder.servers]
    every = with_former([*present, *secrets.plain.values()], secrets.unopened, None, _UNCHANGED)
    if len(every) > len(held) or exists(folder.former.path):
        planned.insert(0, (folder.former, every))
    if exists(folder.next.path):
        lines = folder.next.lines()
        planned.append(
            (folder.next, list(map(secrets.plain.get, key_ids(lines, folder.next.path), lines, strict=True)))
        )
    contents = [(file, to_stored(content, file.sealing, _UNCHANGED)) for file, content in planned]
    if secrets.damaged:
        kept = SecretFile(folder.directory / _DAMAGED)
        kept.replace([*(kept.lines(may_be_empty=True) if exists(kept.path) else ()), *secrets.damaged])
        complain(f"Warning: moved damaged lines to {kept.path}; delete that file unless an older backup needs them")
    for file, content in contents:
        file.replace(content)
