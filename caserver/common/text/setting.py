"""The declaration of a setting. Programs take keys and defaults from it, and ``scripts/manual`` writes it into the manual."""

from __future__ import annotations

from collections.abc import Iterable
from enum import Enum
from typing import Any

from msgspec import Struct


class Shape(Enum):
    """How the values of several sources merge."""

    VALUE = "value"  # the later source wins
    LIST = "list"  # the later source wins, with a warning if items are lost
    DENY_LIST = "deny list"  # the items of all sources add up, so that no source can allow what another one forbids
    OPEN_TABLE = "open table"  # a table with any keys, which merge one by one


class Setting(Struct, frozen=True):
    """One key of a configuration."""

    key: str  # with dots between the names of its blocks
    meaning: str  # whole sentences in Markdown; links begin in ``docs/reference/``
    default: bool | int | float | str | None = None  # a float is a duration in seconds
    otherwise: str = ""  # the default in words, if it is not one fixed value
    shape: Shape = Shape.VALUE


def keys_of(settings: Iterable[Setting], *shapes: Shape) -> tuple[str, ...]:
    """Return the keys of all settings, or of the settings with one of ``shapes``."""
    return tuple(each.key for each in settings if not shapes or each.shape in shapes)


def defaults_of(settings: Iterable[Setting]) -> dict[str, Any]:
    """Return the fixed defaults by key."""
    return {each.key: each.default for each in settings if each.default is not None}
