"""Lists for people: one line for each item. A released spelling, and the flag -detailed, print the long form instead."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from datetime import datetime
from functools import partial
from typing import NamedTuple

from caserver.cli.frame.flags import Flag, Parsed, Takes
from caserver.cli.printers.colour import plain
from caserver.cli.printers.output import escaped, say, table
from caserver.cli.printers.results import show_data
from caserver.cli.wording.printer import printer

DETAILED = Flag("detailed", "Show all details, in several lines for each item.", Takes.NOTHING, needs_short_name=True)
SHORT_ID = 8  # characters of a UUID
_WIDTH = 100
_CUT_MIN = 20  # characters that a shortened column keeps


class Listing(NamedTuple):
    """A list as people see it."""

    headings: Sequence[str]
    rows: Sequence[Sequence[str]]  # data, in the order of the output; an empty cell becomes a dash
    empty: str  # the message in place of an empty list; it names the command that adds an item
    notes: Sequence[str] = ()  # messages below the list
    prose: Sequence[str] = ()  # headings of the columns that may be shortened; never a name that commands take


def show_list[DocumentT](
    parsed: Parsed, document: DocumentT, long: Callable[[DocumentT], str], short: Callable[[DocumentT], Listing]
) -> None:
    """Print a document as JSON, in its ``long`` form, or with one line for each item."""
    in_full = partial(show_data, parsed, document, long)
    if parsed.text("format") == "json":
        in_full()
    else:
        printer().show_list(in_full, lambda: _show_lines(parsed, short(escaped(document)), in_full))


def _show_lines(parsed: Parsed, listing: Listing, in_full: Callable[[], None]) -> None:
    if listing.rows and (parsed.switch(DETAILED.name) or parsed.switch("meta")):
        return in_full()
    if listing.rows:
        say(table(_fitted(listing)))
    else:
        say(listing.empty)
    return say("\n" + "\n".join(listing.notes)) if listing.notes else None


def _fitted(listing: Listing) -> list[Sequence[str]]:
    """Return the heading and the rows, with the widest columns of prose shortened until the lines fit."""
    rows = [listing.headings, *([cell or "-" for cell in row] for row in listing.rows)]
    widths = [max(len(plain(cell)) for cell in column) for column in zip(*rows, strict=True)]
    prose = [listing.headings.index(each) for each in listing.prose]
    while prose and sum(widths) + 2 * (len(widths) - 1) > _WIDTH:
        widest = max(prose, key=widths.__getitem__)
        if widths[widest] <= _CUT_MIN:
            break
        widths[widest] -= 1
    return [
        [
            cell if len(plain(cell)) <= width else f"{cell[: width - 3]}..."
            for cell, width in zip(row, widths, strict=True)
        ]
        for row in rows
    ]


def by_name(rows: Iterable[Sequence[str]]) -> list[Sequence[str]]:
    """Sort rows by their cells as people do: web-2 before web-10, and rows without a name last."""

    def natural(cell: str) -> str:
        return re.sub(r"[0-9]+", lambda digits: digits[0].zfill(20), cell.lower())

    return sorted(rows, key=lambda row: (not row[0], *map(natural, row)))


def short_ids(ids: Iterable[str]) -> dict[str, str]:
    """Return the beginning of each UUID, or the whole UUID if another one has the same beginning."""
    groups: dict[str, list[str]] = {}
    for each in ids:
        groups.setdefault(each[:SHORT_ID], []).append(each)
    return {each: start if len(group) == 1 else each for start, group in groups.items() for each in group}


def seconds_since(moment: str | None, now: datetime | None) -> float | None:
    """Return the age of a time of the API; None if one of both times is unknown."""
    return (now - datetime.fromisoformat(moment)).total_seconds() if moment and now else None


def relative(moment: str | None, now: datetime | None) -> str:
    """Return ``3m ago`` or ``in 59m``. Without the time of the server, return ``moment`` itself."""
    if (seconds := seconds_since(moment, now)) is None:
        return moment or ""
    return f"{span(max(seconds, 0))} ago" if seconds > -2 else f"in {span(-seconds)}"  # noqa: PLR2004 - Date has whole seconds


def span(seconds: float) -> str:
    """Return a duration in one unit, rounded down: ``45s``, ``90m``, ``1h``, ``30d``."""
    for unit, size in (("d", 86400), ("h", 3600), ("m", 60)):
        if seconds >= 2 * size or seconds == size:
            return f"{int(seconds // size)}{unit}"
    return f"{int(seconds)}s"
