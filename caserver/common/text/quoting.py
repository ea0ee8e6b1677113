"""Makes text from users safe for terminals, logs and suggested commands."""

from __future__ import annotations

import json
import shlex


def printable(text: str, *, keep: str = "") -> str:
    """Escape control and invisible characters, except those in ``keep``. The escapes are JSON's, so JSON stays valid."""
    if text.isprintable():
        return text
    return text.translate(
        {ord(each): json.dumps(each)[1:-1] for each in set(text) - set(keep) if not each.isprintable()}
    )


def printable_lines(text: str) -> str:
    """Like ``printable``, but keep line breaks and tabs."""
    return "\r\n".join(printable(part, keep="\n\t") for part in text.split("\r\n"))


def last_argument(value: object) -> str:
    """Quote the last argument of a suggested command: a shell must not expand it, nor the command take it for a flag."""
    text = str(value)
    return ("-- " if text.startswith("-") else "") + shlex.quote(text)


def without_password(address: str) -> str:
    """Return the address of a server without the ``user:password@`` that it may have."""
    return address if address.startswith("unix://") else address.rpartition("@")[2]


def first_few(names: list[str], most: int = 10) -> str:
    """Return the first names of a list, and the number of the others."""
    return ", ".join(names[:most]) + (f" and {len(names) - most} more" if names[most:] else "")


def change_text(former: str, wanted: str) -> str:
    """Describe the change of a setting by both values. Two secrets or certificates are shown alike."""
    return f"{former or '(none)'} -> {wanted or '(none)'}" if former != wanted else "replaced"
