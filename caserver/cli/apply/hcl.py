"""Writes values as HCL, such that the reader of files gets the same values again."""

from __future__ import annotations

import json
import re
import textwrap
from collections.abc import Iterator, Mapping

from caserver.common.settings.document import hcl_string, parse_hcl

Table = Mapping[str, object]

REPEATED = "binding_rule"  # the block that a file may repeat
_INDENT = "  "
_WIDTH = 80  # of a list on one line
_WORD = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")


def heading(kind: str, name: str) -> str:
    """Return the words before the brace of a block, such as ``service "db"``."""
    return f"{kind} {hcl_string(name)}" if name else kind


def block(title: str, table: Table) -> list[str]:
    """Return the lines of a block."""
    return [f"{title} {{", *_indented(statements(table)), "}"] if table else [f"{title} {{}}"]


def statements(table: Table) -> Iterator[str]:
    """Yield the lines between the braces of a block."""
    for key, value in table.items():
        name = key if _WORD.fullmatch(key) else hcl_string(key)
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
        return [hcl_string(value)]
    if not isinstance(value, list | tuple):
        text = json.dumps(value)
        return [hcl_string(text) if parse_hcl("", f"number = {text}").faults else text]  # such as 1e+300
    items = [_value(item) for item in value]
    line = ", ".join(item[0] for item in items)
    if len(line) <= _WIDTH and all(len(item) == 1 for item in items):
        return [f"[{line}]"]
    return ["[", *_indented(line for *lines, last in items for line in (*lines, f"{last},")), "]"]


def _heredoc(value: object) -> list[str]:
    """Return a text of whole lines as a heredoc; nothing if that would change the text, or hide a character."""
    if not (isinstance(value, str) and value.endswith("\n") and re.sub("[\n\t]", "", value).isprintable()):
        return []
    if "\ufffd" in value:  # the reader of files takes it for a wrong encoding
        return []
    text = f"<<-EOF\n{textwrap.indent(value, _INDENT)}EOF"
    return text.split("\n") if parse_hcl("", f"text = {text}").values == {"text": value} else []


def _indented(lines: Iterator[str]) -> Iterator[str]:
    return (line and _INDENT + line for line in lines)
