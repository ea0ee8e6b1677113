"""Printing: tables and JSON in Consul's layout, and the remaining time of certificates.

Everything that is printed here has its control characters escaped, because it may contain text from users.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from typing import TYPE_CHECKING, TextIO, cast

from caserver.cli.frame.flags import Flag, Parsed
from caserver.cli.printers.colour import Colour, padded, paint, plain, rendered
from caserver.cli.printers.progress import write_above
from caserver.cli.printers.streams import flush
from caserver.common.text import placeholders
from caserver.common.text.quoting import printable, printable_lines

if TYPE_CHECKING:
    from email.message import Message

    from caserver.errors import InvalidConfig


_BLOCKS = {"Rules", "Config", "Faults"}  # members of answers that are printed as several lines
_UNITS = (("y", 365 * 86400), ("d", 86400), ("h", 3600), ("m", 60), ("s", 1))


def say(text: str) -> None:
    """Print to standard output, ending the line."""
    _write(text, sys.stdout)


def say_now(text: str) -> None:
    """Print a message before a wait. A pipe would otherwise hold the advice back until the end."""
    say(text)
    flush()


def complain(text: str) -> None:
    """Print to standard error, ending the line."""
    _write(text, sys.stderr)


def _write(text: str, stream: TextIO) -> None:
    write_above(rendered(printable_lines(text.removesuffix("\n") + "\n"), stream), stream)


def warning(text: str) -> str:
    """Return the line of a warning."""
    label = paint("Warning:", Colour.WARNING)
    return f"{label} {text}"


def warn_of_placeholder(name: str, text: str) -> None:
    """Print a warning if the text of a flag or a setting has an unfilled part of a template."""
    placeholders.warn_of(text, lambda problem: warn([f"{name}: {problem}"]))


def warn(warnings: list[str]) -> None:
    """Print the warnings of a server."""
    for sentence in escaped(warnings):
        complain(warning(sentence))


def format_flag(*formats: str) -> Flag:
    """Return the ``-format`` flag of a command; the first format is the default."""
    return Flag("format", f"Output format. The default is {formats[0]}.", choices=formats)


def show[DocumentT](parsed: Parsed, document: DocumentT, as_text: Callable[[DocumentT], str]) -> None:
    """Print a document: as JSON with ``-format=json``, otherwise as text."""
    if parsed.text("format") == "json":
        say(as_json(document))
    else:
        say(as_text(escaped(document)))


def listed_faults(heading: str, exc: InvalidConfig) -> str:
    """Return the faults of a configuration below a heading, one a line."""
    return heading + "".join(f"\n    {line}".rstrip(" ") for line in exc.detail.splitlines())


def escaped[DocumentT](document: DocumentT) -> DocumentT:
    """Return a text or JSON document with each value in one printable line, so that no value can forge a row."""
    return cast("DocumentT", _escaped(document))


def _escaped(document: object) -> object:
    if isinstance(document, dict):
        return {key: value if key in _BLOCKS else _escaped(value) for key, value in document.items()}
    if isinstance(document, list):
        return [_escaped(each) for each in document]
    return printable(document) if isinstance(document, str) else document


def as_json(document: object, indent: str = "    ") -> str:
    """Return indented JSON."""
    return printable_lines(json.dumps(document, indent=indent, ensure_ascii=False)) + "\n"


def table(rows: Sequence[Sequence[str]]) -> str:
    """Return rows with aligned columns, two spaces apart, as Consul prints them."""
    rows = [[printable(cell) for cell in row] for row in rows]
    widths = [max(len(plain(row[column])) for row in rows) for column in range(len(rows[0]))]
    lines = ("  ".join(padded(cell, width) for cell, width in zip(row, widths, strict=True)).rstrip() for row in rows)
    return "\n".join(lines) + "\n"


def server_now(headers: Message) -> datetime | None:
    """Return the time of the server that sent these headers; the clock of this machine may be wrong."""
    from email.utils import parsedate_to_datetime  # noqa: PLC0415 - loads slowly, and few commands need it

    try:
        return parsedate_to_datetime(headers["Date"]).astimezone(UTC)
    except TypeError, ValueError:
        return None


def left(not_after: str, now: datetime | None) -> str:
    """Return the time until ``not_after`` in its two largest units: ``71h 59m``, ``9y 364d``, ``expired``."""
    if now is None:
        return "-"
    try:
        seconds = int((datetime.fromisoformat(not_after) - now).total_seconds())
    except TypeError, ValueError:
        return "-"
    if seconds <= 0:
        return "expired"
    parts: list[str] = []
    for unit, size in _UNITS:
        count, seconds = divmod(seconds, size)
        if count or parts:
            parts.append(f"{count}{unit}")
    return " ".join(parts[:2])


def counted(number: int, noun: str, plural: str = "") -> str:
    """Return a number with its noun: ``1 host``, ``2 hosts``."""
    return f"{number} {noun if number == 1 else plural or f'{noun}s'}"


def warn_of_even_servers(count: int) -> None:
    """Warn if one server fewer would tolerate as many failures."""
    if count % 2 == 0:
        complain(f"Warning: {count} servers tolerate no more failures than {count - 1}; use 3 or 5")
