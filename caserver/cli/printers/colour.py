"""Colour for people: only under a short name, only on a terminal, and never with NO_COLOR or TERM=dumb.

``paint`` puts marks around a text. The marks become escape sequences at the last moment, after ``output`` has escaped
all control characters. A mark contains a random word of this process, so text from users cannot contain a mark.
"""

from __future__ import annotations

import os
import re
from enum import IntEnum
from typing import TextIO

from caserver.cli.wording.printer import printer

_WORD = os.urandom(8).hex()
_MARK = re.compile(rf"<{_WORD}:(\d+)>")


class Colour(IntEnum):
    """The meanings of colours; the values are the codes of ECMA-48."""

    STRONG = 1
    BAD = 31
    GOOD = 32
    WARNING = 33


def paint(text: str, colour: Colour) -> str:
    """Return a text that ``say`` and ``complain`` print in colour, if their stream allows that. It fits into a ``table``."""
    return text and f"<{_WORD}:{colour.value}>{text}<{_WORD}:0>"


def plain(text: str) -> str:
    """Return a text without its colours."""
    return _MARK.sub("", text)


def padded(text: str, width: int) -> str:
    """Like ``str.ljust``, for a text that may be painted."""
    return text + " " * (width - len(plain(text)))


def rendered(text: str, stream: TextIO) -> str:
    """Return an escaped text as it is written to ``stream``."""
    return _MARK.sub("\x1b[\\1m" if printer().can_draw_on(stream) else "", text) if _WORD in text else text
