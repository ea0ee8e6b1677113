"""The form of join strings and partner strings: ``caserver-KIND-1/FIELD/.../CHECKSUM``, one word that a shell leaves alone."""

from __future__ import annotations

import re
import zlib


def checked_word(kind: str, fields: str) -> str:
    """Return the word with these fields."""
    body = f"caserver-{kind}-1/{fields}"
    return f"{body}/{zlib.crc32(body.encode()):08x}"


def find_fields(text: str, kind: str, fields: re.Pattern[str], *, punctuation: str = "") -> re.Match[str]:
    """Return the fields of the only such word in a text; ValueError says what is wrong, and never quotes the text.

    ``punctuation`` may follow the word.
    """
    start = f"caserver-{kind}-1/"
    words = {each.rstrip(punctuation) for each in re.findall(rf"caserver-{kind}-[0-9]+/[\w.:,/\[\]-]*", text, re.ASCII)}
    if len(words) != 1:
        raise ValueError(f'has {f"several {kind} strings" if words else f"no {kind} string"} ("{start}...")')
    word = words.pop()
    if not word.startswith(start):
        raise ValueError(f"has the {kind} string of a later release of caserver")
    found = fields.fullmatch(word.removeprefix(start).rpartition("/")[0])
    if found is None or word != checked_word(kind, found[0]):
        raise ValueError(f"has a {kind} string that was cut or changed")
    return found
