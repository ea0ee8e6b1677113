"""The part of the frozen output that all released spellings share."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TextIO

from caserver.cli.printers.printer import Printer
from caserver.cli.released.phrases import PHRASES, PHRASES_OF

# ruff: noqa: D102 - the methods are those of Printer


class FrozenPrinter(Printer):
    """Prints what the releases have printed."""

    def __init__(self, environ: Mapping[str, str], command: str = "") -> None:
        super().__init__(environ)
        self._phrases = PHRASES | PHRASES_OF.get(command, {})

    def command(self, name: str, released: str, stream: TextIO) -> str:
        return released

    def variable(self, ending: str, stream: TextIO) -> str:
        return f"CONSUL_{ending}"

    def phrase(self, template: str) -> str:
        return self._phrases.get(template, template)

    def show_list(self, in_full: Callable[[], None], in_lines: Callable[[], None]) -> None:
        in_full()

    def data(self, text: str) -> str:
        return text


class KeptNamePrinter(FrozenPrinter):
    """For a name that was always short, such as `init`. A terminal gets short names and colour; a script gets neither."""

    def command(self, name: str, released: str, stream: TextIO) -> str:
        return Printer.command(self, name, released, stream) if stream.isatty() else released

    def variable(self, ending: str, stream: TextIO) -> str:
        return Printer.variable(self, ending, stream) if stream.isatty() else super().variable(ending, stream)
