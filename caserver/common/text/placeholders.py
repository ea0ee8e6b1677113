"""Finds the placeholders that a template or a shell has left unfilled. We fill in none, so each counts as plain text."""

from __future__ import annotations

import re
from collections.abc import Callable

# The first character of: ${ %{ (Terraform), {{ {% (Jinja, Helm), <% (ERB), $( (Kubernetes) and $NAME (envsubst).
# "{{ Get" begins a template for an address, which servers do evaluate.
MARK = re.compile(r"[$%](?=\{)|\{(?=%|\{(?!-? ?Get[A-Z]))|<(?=%)|\$(?=\(|[A-Z_]{2})")
_NAMED = r"(?:[$%]?\{[{%]?|<%=?|\$\()[\w .|-]{1,60}(?:%?\}\}?|%>|\))"
# The whole text, or a whole string of JSON or of a selector.
_WHOLE = re.compile(rf'\A{_NAMED}\Z|(?<=[\s:=,\[]"){_NAMED}(?="(?:[\s,}}\])]|\Z))', re.ASCII)


def problem(mark: re.Match[str]) -> str:
    """Return the warning for a match of ``MARK``. It quotes a placeholder only if that is a whole value, and so no part of a secret."""
    whole = _WHOLE.match(mark.string, mark.start())
    shown = whole[0] if whole else f"{mark[0]}..."
    return f'"{shown}" counts as plain text, because caserver fills in no templates; write the value itself'


def warn_of(text: str, warn: Callable[[str], object]) -> None:
    """Warn of the first placeholder in a text."""
    if mark := MARK.search(text):
        warn(problem(mark))


def escape(mark: re.Match[str]) -> str:
    """Return the spelling that says, in a quoted text of HCL or JSON, that a match of ``MARK`` is meant as plain text."""
    return f"\\u{ord(mark[0]):04x}"
