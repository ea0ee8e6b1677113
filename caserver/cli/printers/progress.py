"""The one display of progress under short names: it is redrawn in place on a terminal, and prints plain lines elsewhere."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import TextIO

from caserver.cli.printers.colour import rendered
from caserver.cli.printers.streams import write
from caserver.cli.wording.printer import printer
from caserver.common.text.quoting import printable

_NO_WRAP, _WRAP = "\x1b[?7l", "\x1b[?7h"  # a line that the terminal has wrapped could not be erased


class _Display:
    def __init__(self, stream: TextIO) -> None:
        self.stream = stream
        self.lines: list[str] = []  # on the terminal now
        self.printed = ""  # the last plain line

    def draw(self, lines: list[str]) -> None:
        erasure = f"\x1b[{len(self.lines)}F\x1b[J" if self.lines else ""
        text = "".join(f"{each}\n" for each in lines)
        self.lines = lines
        write(erasure + (f"{_NO_WRAP}{text}{_WRAP}" if text else ""), self.stream, at_once=True)


_DISPLAY = ContextVar[_Display | None]("display", default=None)


@contextmanager
def shown_on(stream: TextIO, *, stays: bool = False) -> Iterator[None]:
    """Let ``update`` write to ``stream``. Unless the display ``stays``, it is erased at the end, also after Ctrl-C."""
    before = _DISPLAY.set(display := _Display(stream))
    try:
        yield
    finally:
        _DISPLAY.reset(before)
        if display.lines and not stays:
            display.draw([])


def update(text: str, *, line: str | None = None) -> None:
    """Show the present state. A terminal gets ``text`` in place of the former one.

    Other streams get ``line``, which is ``text`` by default, unless it is empty or repeats the last line.
    """
    if (display := _DISPLAY.get()) is None:
        return
    stream, line = display.stream, text if line is None else line
    if printer().can_draw_on(stream):
        lines = text.splitlines()[: max(1, size_of(stream).lines - 1)]
        display.draw([_shown(each, stream) for each in lines])
    elif line not in ("", display.printed):
        display.printed = line
        write(f"{_shown(line, stream)}\n", stream, at_once=True)


def size_of(stream: TextIO) -> os.terminal_size:
    """Return the size of a terminal; 100 columns and 24 lines if it has none."""
    with suppress(OSError):
        if all(size := os.get_terminal_size(stream.fileno())):
            return size
    return os.terminal_size((100, 24))


def _shown(line: str, stream: TextIO) -> str:
    return rendered(printable(line), stream)


def write_above(text: str, stream: TextIO) -> None:
    """Write finished text, and keep the display below it."""
    if (display := _DISPLAY.get()) is None or not (lines := display.lines):
        write(text, stream)
        return
    display.draw([])
    write(text, stream, at_once=True)
    display.draw(lines)
