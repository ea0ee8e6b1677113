"""How the running command presents itself. That depends only on the spelling that the user has typed.

A released spelling prints what its release printed, because scripts parse it. A short name is for people: its messages
name other commands by their short names, and its lists and errors may look different.
A name that was always short, such as `init`, is both. Its messages are translated only on a terminal.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import NamedTuple, TextIO

from caserver.commands import with_short_names

# Not as a part of a path: files with secrets are often named after their variable.
_VARIABLE = r"(?<![\w/.-])CONSUL_((?:HTTP|CLIENT|TLS)_[A-Z_]+|CACERT|CAPATH)(?![\w/-]|\.\w)"


class _Style(NamedTuple):
    uses_names: bool  # the user has typed the name of the command
    is_released: bool
    environ: Mapping[str, str]


_RELEASED = _Style(uses_names=False, is_released=True, environ={})
_STYLE = ContextVar("style", default=_RELEASED)


@contextmanager
def styled(environ: Mapping[str, str], *, uses_names: bool, is_released: bool) -> Iterator[None]:
    """Set the style for the duration of one command."""
    before = _STYLE.set(_Style(uses_names, is_released, environ))
    try:
        yield
    finally:
        _STYLE.reset(before)


def is_released() -> bool:
    """Return whether the command must keep the output, errors and exit codes of the releases."""
    return _STYLE.get().is_released


def uses_names() -> bool:
    """Return whether the user has typed the short name of the command."""
    return _STYLE.get().uses_names


def is_interactive(stream: TextIO) -> bool:
    """Return whether the command may write colours to ``stream``, and redraw its lines."""
    style = _STYLE.get()
    is_refused = style.environ.get("NO_COLOR") or style.environ.get("TERM") == "dumb"
    return style.uses_names and not is_refused and stream.isatty()


def respelled(message: str, stream: TextIO) -> str:
    """Return a message for ``stream``, with the commands and variables that fit the spelling of the running command."""
    style = _STYLE.get()
    if style.is_released and not (style.uses_names and stream.isatty()):
        return message

    def variable(found: re.Match[str]) -> str:
        """Keep the name of a variable whose value the command uses: the user must find it in the environment."""
        own = f"CASERVER_{found[1]}"
        return found[0] if style.environ.get(found[0]) and not style.environ.get(own) else own

    return re.sub(_VARIABLE, variable, with_short_names(message))
