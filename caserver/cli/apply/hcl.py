"""Writes values as HCL, such that the reader of files gets the same values again."""

from __future__ import annotations

import json
import re
import textwrap
from collections.abc import Iterator, Mapping

from caserver.common.settings.document import hcl_string, parse_hcl
from caserver.common.text import placeholders

Table = Mapping[str, object]

REPEATED = "binding_rule"  # the block that a file may repeat
TEMPLATE = "bind_name"  # the key whose placeholders the servers fill in
_INDENT = "  "
_WIDTH = 80  # of a list on one line
_WORD = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")


def heading(kind: str, name: str) -> str:
    """Return the words before the brace of a block, such as ``service "db"``."""
    return f"{kind} {_quoted(name)}" if name else kind


def block(title: str, table: Table) -> list[str]:
    """Return the lines of a block."""
    return [f"{title} {{", *_indented(statements(table)), "}"] if table else [f"{title} {{}}"]


def statements(table: Table) -> Iterator[str]:
    """Yield the lines between the braces of a block."""
    for key, value in table.items():
        name = key if _WORD.fullmatch(key) else _quoted(key)
        if isinstance(value, Mapping):
            yield from block(name, value)
        elif key == REPEATED and isinstance(value, list):
            yield from (line for item in value for line in block(name, item))
        else:
            first, *rest = _heredoc(value) or _value(value)
            yield from (f"{name} = {first}", *rest)


def _value(value: object) -> list[str]:
    if isinstance(value, Mapping):
        return ["{", *_indented(statements(value)), "}"]
    if isinstance(value, str):
        return [_quoted(value)]
    if not isinstance(value, list | tuple):
        text = json.dumps(value)
        return [hcl_string(text) if parse_hcl("", f"number = {text}").faults else text]  # such as 1e+300
    items = [_value(item) for item in value]
    line = ", ".join(item[0] for item in items)
    if len(line) <= _WIDTH and all(len(item) == 1 for item in items):
        return [f"[{line}]"]
    return ["[", *_indented(line for *lines, last in items for line in (*lines, f"{last},")), "]"]


def _quoted(text: str) -> str:
    """Return a text in quotes, such that no part of it looks like a placeholder."""
    parts, at = [], 0
    for mark in placeholders.MARK.finditer(text):
        if not text.startswith(("${", "%{"), mark.start()):  # HCL has escapes of its own for these
            parts += [hcl_string(text[at : mark.start()])[1:-1], placeholders.escape(mark)]
            at = mark.end()
    return '"' + "".join(parts) + hcl_string(text[at:])[1:]


def _heredoc(value: object) -> list[str]:
    """Return a text of whole lines as a heredoc; nothing if that would change the text, hide a character, or cause a warning."""
    if not (isinstance(value, str) and value.endswith("\n") and re.sub("[\n\t]", "", value).isprintable()):
        return []
    if "\ufffd" in value:  # the reader of files takes it for a wrong encoding
        return []
    text = f"<<-EOF\n{textwrap.indent(value, _INDENT)}EOF"
    read = parse_hcl("", f"text = {text}")
    return text.split("\n") if read.values == {"text": value} and not read.placeholders else []


def _indented(lines: Iterator[str]) -> Iterator[str]:
    return (line and _INDENT + line for line in lines)
