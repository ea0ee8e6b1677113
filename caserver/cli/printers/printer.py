"""The printer of the running command: the part of the output that all commands share. The dispatcher installs it."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TextIO


class Printer:
    """Prints for people. ``cli.released.printer`` overrides what scripts must find unchanged."""

    def __init__(self, environ: Mapping[str, str]) -> None:
        self._environ = environ

    def command(self, name: str, released: str, stream: TextIO) -> str:
        """Return the words with which a message on ``stream`` names a command."""
        return f"caserver {name}"

    def variable(self, ending: str, stream: TextIO) -> str:
        """Return the name of a variable. A variable in use keeps its name: the user must find it in the environment."""
        own = f"CASERVER_{ending}"
        consul = f"CONSUL_{ending}"
        return consul if self._environ.get(consul) and not self._environ.get(own) else own

    def phrase(self, template: str) -> str:
        """Return the wording of a ``Phrase``, with the places for its values."""
        return template

    def show_list(self, in_full: Callable[[], None], in_lines: Callable[[], None]) -> None:
        """Print a list with one line for each item."""
        in_lines()

    def data(self, text: str) -> str:
        """Return the text of a document as it is printed: without empty lines at its end."""
        return text.rstrip("\n")


_PLAIN = Printer({})
_PRINTER = ContextVar("printer", default=_PLAIN)


def printer() -> Printer:
    """Return the printer of the running command."""
    return _PRINTER.get()


@contextmanager
def printing_with(chosen: Printer) -> Iterator[None]:
    """Install a printer for the duration of one command."""
    before = _PRINTER.set(chosen)
    try:
        yield
    finally:
        _PRINTER.reset(before)
