"""Finds what a directory of settings has beside the files that are read, if it may have been meant to count.

Hidden names never count: git, editors and the ConfigMaps of Kubernetes keep their copies there.
"""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path

from msgspec import Struct

from caserver.common.file_types import is_file
from caserver.common.settings.document import SUFFIXES
from caserver.common.text.forms import decode
from caserver.common.text.quoting import first_few, printable

_OF_SETTINGS = re.compile(r"\.(hcl|json[c5]?|tf|tfvars|ya?ml|toml|conf|cfg|ini)\b", re.IGNORECASE)  # anywhere in a name
_WORD = re.compile(r"[\w-]+")
_PROSE = (".md", ".rst", ".adoc")  # it may show settings
_HEAD = 1 << 16  # bytes in which the first key of a file stands
_ENTRIES_MAX = 10_000  # that are looked at below one subdirectory


class Skipped(Struct, frozen=True):
    """An entry of a directory that is not read."""

    path: Path
    files: tuple[Path, ...]  # the entry itself, or those below it that look like settings
    reason: str  # with the remedy

    @property
    def warning(self) -> str:
        """The sentence for the operator."""
        return printable(f"{self.path}: skipped, because {self.reason}")

    def naming(self, names: Collection[str], limit: int) -> dict[str, Path]:
        """Return for each name a file that has its words, in the first ``limit`` bytes. An unreadable file may have any."""
        found: dict[str, Path] = {}
        for file in self.files:
            text = _text(file, limit)
            words = {word[0] for word in _WORD.finditer(text or "")}
            for name in names:
                if text is None or words.issuperset(_WORD.findall(name.lower())):
                    found.setdefault(name, file)
        return found


def skipped_in(directory: Path, read: Collection[Path], keys: Collection[str]) -> Iterator[Skipped]:
    """Yield the entries that look like settings, by their name or by one of the outermost ``keys``."""
    known = {os.path.realpath(each) for each in (directory, *read)}
    originals = tuple(each.name for each in read if each.parent == directory)
    has_key = re.compile(rf"""^[ \t{{]*+"?(?:{"|".join(map(re.escape, keys))})"?[ \t]*+[=:{{"]""", re.MULTILINE).search

    def looks_like_settings(file: Path) -> bool:
        return file.suffix.lower() == ".hcl" or bool(has_key(_text(file, _HEAD) or ""))

    for entry in _visible(directory):
        if os.path.realpath(entry) in known or entry.suffix.lower() in _PROSE:
            continue
        if os.path.isdir(entry):  # noqa: PTH112 - never raises
            below = (each for each in _files_below(entry, known) if _OF_SETTINGS.search(each.name))
            if files := tuple(filter(looks_like_settings, below)):
                names = first_few(list(dict.fromkeys(str(each.parent) for each in files)))
                yield Skipped(
                    entry, files, f"subdirectories are not read; to use their files, add to the command: {names}"
                )
        elif not os.path.isfile(entry):  # noqa: PTH113 - never raises
            if entry.suffix.lower() in SUFFIXES:
                yield Skipped(entry, (entry,), "it is no regular file, or a broken link; repair or remove it")
        elif entry.suffix.lower() in SUFFIXES or entry.name.lstrip("#").startswith(originals):
            continue  # ``files_in`` names a suffix in capitals, and a copy such as a.hcl.bak is no surprise
        elif _OF_SETTINGS.search(entry.name) or looks_like_settings(entry):
            yield Skipped(entry, (entry,), "only *.hcl and *.json are read; make it such a file, or move it away")


def _visible(directory: Path) -> list[Path]:
    with suppress(OSError):  # such as lost+found
        return sorted(each for each in directory.iterdir() if not each.name.startswith("."))
    return []


def _files_below(directory: Path, known: Collection[str]) -> Iterator[Path]:
    """Yield the regular files, the nearest first. Links are followed, but not to a place that is known."""
    seen, entries = {*known, os.path.realpath(directory)}, _visible(directory)
    for entry in entries:  # the list grows
        if (real := os.path.realpath(entry)) not in seen:
            seen.add(real)
            if os.path.isfile(real):  # noqa: PTH113 - never raises
                yield entry
            elif len(entries) < _ENTRIES_MAX:
                entries.extend(_visible(entry))


def _text(file: Path, limit: int) -> str | None:
    """Return the beginning of a file in lower case; None if it cannot be read."""
    with suppress(OSError):
        if is_file(file):  # a pipe would block
            with file.open("rb") as source:
                return decode(source.read(limit)).lower()
    return None
