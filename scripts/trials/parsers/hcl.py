"""Fuzz the HCL reader.

It never raises: it reports faults. What it accepts must read the same after it was written again. A JSON value is also
an HCL value, and must mean what it means to ``json``. As rules of a policy, a text is read or refused with a message.
"""

from __future__ import annotations

import json
import re
from contextlib import suppress

from caserver.common.settings.document import parse_hcl
from caserver.errors import InvalidRequest
from caserver.server.acl.policy_text import parse_rules
from scripts.trials.parsers.checks import ROOT, expand, repeated, require, require_equal, require_message

WORDS = (
    *(b"<<E\n", b"<<-E\n", b"<<-E\r\n", b"\nE\n", b"/*", b"*/", b"//", b"${", b"$${", b"%%{", b"\\u00e9", b"\\ud800"),
    *(b"\\U0001F600", b"true", b"null", b"service", b"check", b" = ", b"{}", b"[]", b'"a"', b'"a":', b"-1.5e3"),
    *(b"\r\n", "é".encode(), repeated(b"a ", 9), repeated(b"[", 9)),
)
_EXPANDED_MAX = 16 << 10  # bytes; enough to show a cost that grows with the square of the size
_TEXT_MAX = 200  # characters of messages for each character of the input
_DEPTH_MAX = 30  # of values that are compared
# JSON that HCL reads differently or refuses: other escapes, surrogates, interpolation, and very long numbers.
_JSON_ONLY = re.compile(r"\\[/bf]|\\u[dD][89a-fA-F]|[$%]\{|[0-9]{19}|[eE][+-]?[0-9]{3}")
_ESCAPED = re.compile(r'["\\\n$%]')


class _Skipped(Exception):
    """The value is too deep to compare, or a number is beyond those of HCL."""


def seeds() -> list[bytes]:
    """Return the HCL files of the repository, and the rarer forms of the language."""
    folders = ("configs", "deploy", "tests/contract/data/consul_files")
    return [
        *(file.read_bytes() for folder in folders for file in sorted((ROOT / folder).rglob("*.hcl"))),
        b'a = <<-E\n  x\n   y\n  E\nb = (- 1) /* c */ d "e" f { g : "\\u00e9$${" }\nservice { check {} check {} }',
        b'{"a": [1, -2.5e3, true, null, {"b": "\\u00e9\\n\\r\\t\\"\\\\"}], "c": {}}',
        b'{"a": 1, "b": {"a": 2, "a": 3}}',
        b'Service "${f("a")}" { policy = "Write" }\nacl = ""\nnamespace "a" { node_prefix "" { policy = "read" } }',
        b'{"service": [{"a": {"policy": "read", "intentions": null}, "a": [{"policy": "deny"}]}], "acl": "read"}',
        b"a = " + repeated(b"[", 4) + repeated(b"]", 4),
        repeated(b"k", 4) + b" = [" + repeated(b"1,", 4) + b"]",
    ]


def check(data: bytes) -> None:
    """Read ``data`` as a file, and as a value if it is JSON."""
    text = expand(data, _EXPANDED_MAX).decode(errors="ignore")
    _check_rules(text)
    document = parse_hcl("f", text)
    messages = "".join(map(str, document.faults))
    require(len(messages) <= _TEXT_MAX * (len(text) + 1), f"{len(text)} characters cause {len(messages)} in messages")
    last = text.count("\n") + 1
    require(all(1 <= line <= last for line in document.lines.values()), "a key has a line outside of the file")
    with suppress(_Skipped):
        if document.faults:
            require_message(messages)
        else:
            written = _written(document.values)
            again = parse_hcl("f", written[1:-1])
            require_equal((_written(again.values), again.faults), (written, ()), "it reads differently when written")
        _compare_with_json(text)


def _check_rules(text: str) -> None:
    try:
        require_message("names: " + "".join(each.name for each in parse_rules(text)))
    except InvalidRequest as exc:
        require_message(exc.detail)


def _compare_with_json(text: str) -> None:
    repeats = []

    def table(pairs: list[tuple[str, object]]) -> dict[str, object]:
        repeats.append(len(dict(pairs)) < len(pairs))
        return dict(pairs)

    try:
        value = json.loads(text, object_pairs_hook=table, parse_constant=int)  # int refuses NaN
    except ValueError, RecursionError:
        return
    if _JSON_ONLY.search(text):
        return
    document = parse_hcl("f", f"a = {text}")
    if any(repeats):
        require(document.faults, "a repeated key is accepted")
    else:
        expected = _written({"a": value})
        require_equal((_written(document.values), document.faults), (expected, ()), "json reads another value")


def _written(value: object, depth: int = 0) -> str:
    """Return a value as HCL. Unlike ``==``, the text tells 1 from 1.0 and from true."""
    if depth > _DEPTH_MAX:
        raise _Skipped
    match value:
        case dict():
            pairs = (f"{_written(key)} = {_written(each, depth + 1)}\n" for key, each in value.items())
            return f"{{{''.join(pairs)}}}"
        case list():
            return f"[{', '.join(_written(each, depth + 1) for each in value)}]"
        case str():
            return '"' + _ESCAPED.sub(lambda found: f"\\u{ord(found[0]):04x}", value) + '"'
        case float():
            if _JSON_ONLY.search(text := f"{value:.17e}"):
                raise _Skipped
            return text
        case _:
            return json.dumps(value)
