"""The check that a table of rules is complete. Tables call it at import, so a forgotten row stops the program."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable


def require_rows(table: str, *, declared: Iterable[str], rows: Iterable[str]) -> None:
    """Raise TypeError unless ``table`` has exactly one row for each declared name."""
    wanted, found = Counter(iter(declared)), Counter(iter(rows))  # of a mapping, count the keys
    if missing := wanted - found:
        raise TypeError(f"{table} needs a row for {', '.join(map(repr, missing))}")
    if surplus := found - wanted:
        raise TypeError(f"{table} has a row too many for {', '.join(map(repr, surplus))}")
