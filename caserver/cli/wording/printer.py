"""The printer of the running command: the part of the output that all commands share. The dispatcher installs it."""

from __future__ import annotations

import ssl
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TextIO

from caserver.cli.wording.causes import Attempt, Wording, in_plain_words, without_errno
from caserver.client.failures import ClientError, ConnectionFailed, NotConnected


class Printer:
    """Prints for people. ``cli.released.printer`` overrides what scripts must find unchanged."""

    def __init__(self, environ: Mapping[str, str]) -> None:
        self._environ = environ

    def phrase(self, template: str) -> str:
        """Return the wording of a ``Phrase``, with the places for its values."""
        return template

    def failed_request(self, error: ClientError, action: Attempt | None) -> Wording:
        """Return the message of a failed request."""
        return in_plain_words(error, action)

    def most_telling(self, errors: Sequence[ClientError]) -> ClientError:
        """Return the error to show after all servers have failed: that of the attempt that got furthest."""
        return max(errors, key=_progress)

    def exception(self, error: Exception) -> str:
        """Return the text of any other exception."""
        if isinstance(error, OSError) and error.errno:  # the rest may be the name of a file
            return str(error).removeprefix(f"[Errno {error.errno}] ")
        return without_errno(str(error))

    def unparsed(self, fault: str, usage: str) -> str:
        """Return the message for a command line that cannot be parsed."""
        return f"{fault}\n{usage}"

    def can_draw_on(self, stream: TextIO) -> bool:
        """Return whether ``stream`` gets colours, and lines that are redrawn."""
        is_refused = self._environ.get("NO_COLOR") or self._environ.get("TERM") == "dumb"
        return not is_refused and stream.isatty()

    def show_list(self, in_full: Callable[[], None], in_lines: Callable[[], None]) -> None:
        """Print a list with one line for each item."""
        in_lines()

    def data(self, text: str) -> str:
        """Return the text of a document as it is printed: without empty lines at its end."""
        return text.rstrip("\n")

    def with_result(self, details: str, result: str, *, was_first: bool = False) -> str:
        """Return the output of a change, with the result last. Released spellings have it first, or not at all."""
        return "\n\n".join((details.rstrip("\n"), result))


def _progress(error: ClientError) -> tuple[bool, ...]:
    """Return whether an attempt got an answer, a connection, or a handshake."""
    is_answered = not isinstance(error, ConnectionFailed)
    is_connected = not isinstance(error, NotConnected)
    return is_answered, is_connected, isinstance(error.__cause__, ssl.SSLError)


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
