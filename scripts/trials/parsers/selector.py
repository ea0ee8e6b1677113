"""Fuzz the selectors of binding rules.

As text, an input may cause only a ValueError with a usable message. An accepted selector never raises, reads only the
claims that it names, and never gets a result from a missing claim unless it asks for its presence. The same input also
chooses a valid selector, whose result is computed here without a parser.
"""

from __future__ import annotations

import json
from collections.abc import Iterator

from caserver.server.acl.selector import LIST, NESTING_MAX, SELECTOR_MAX, VALUE, Selector, Values, parse_selector
from scripts.trials.parsers.checks import expand, repeated, require, require_equal, require_message

WORDS = (
    *(b" and ", b" or ", b"not ", b" in ", b" is ", b" empty", b" contains ", b" matches ", b"==", b"!=", b"value.a"),
    *(b"list.l", b'["a"]', b'""', b"``", b'\\"', b"\\u00e9", b"\\ud800", b"(?i)", b"(?P<n>", b"\\pL", b"{1000}"),
    *(b"[[:alpha:]]", b"\\x{10ffff}", b"\\C", "é".encode(), "\u2003".encode(), "😀".encode()),
)
_TEXTS = ("web", "we", "", "and", 'a"b', "é (", "1.5")
_CLAIMS = Values({"a": "web", "b": "", "c": 'a"b'}, {"l": ("web", "and", ""), "m": ()})
_LONG = "aé\ud800\n" * 500
_FALSE, _UNKNOWN, _TRUE = 0, 1, 2  # in this order `and` is the minimum, and `or` the maximum


def seeds() -> list[bytes]:
    """Return selectors with every operator."""
    return [
        b"",
        b'value.a == "web" and not (value["b"] != `x` or 1.5 in list.l)',
        b'"a" in value and x not in list or value contains `b`',
        b"list.l is not empty or list.m is empty and web not in value.a",
        rb'value.a matches "^(w|\u00e9)[a-z]*$" and value.c not matches `\d+` and list.l not contains "a\"b"',
        repeated(b"(", 5) + b"value.a contains e" + repeated(b")", 5),
        repeated(b"value.a==x or ", 8) + b"value.b==y",
    ]


def check(data: bytes) -> None:
    """Use ``data`` as a selector, and as the choices that build one."""
    _check_text(expand(data, SELECTOR_MAX).decode(errors="ignore"))
    text, expected = _any_of(iter(data[:24]), depth=3)
    if len(text) <= SELECTOR_MAX and text.count("(") + text.count("not") <= NESTING_MAX:
        found = parse_selector(text).condition(_CLAIMS)
        require_equal(found, (False, None, True)[expected], f"wrong result of {text}")


def _check_text(text: str) -> None:
    try:
        selector = parse_selector(text)
    except ValueError as exc:
        require(not isinstance(exc, UnicodeError), f"the message is about a codec, not about the selector: {exc}")
        require_message(str(exc))
        return
    _check_claims(selector, _CLAIMS)
    keys = [name.partition(".")[2] for name in selector.names]
    _check_claims(selector, Values(dict.fromkeys(keys, _LONG), dict.fromkeys(keys, (_LONG,))))
    if selector.names and not selector.tests_presence:
        require_equal(selector.condition(Values({}, {})), None, "there is a result without any claim")


def _check_claims(selector: Selector, claims: Values) -> None:
    result = selector.condition(claims)
    require_equal(selector.matches(claims), result is True, "only a true condition matches")
    require_equal(selector.condition(_only(selector.names, claims)), result, "it reads a claim that it does not name")
    for name in [] if selector.tests_presence else sorted(selector.names)[:4]:
        without = selector.condition(_only(selector.names - {name}, claims))
        require(without in (None, result), f"the result is {without} because {name} is missing")


def _only(names: frozenset[str], claims: Values) -> Values:
    return Values(
        {key: text for key, text in claims.texts.items() if VALUE + key in names},
        {key: items for key, items in claims.lists.items() if LIST + key in names},
    )


def _any_of(choices: Iterator[int], depth: int) -> tuple[str, int]:
    """Return a chain of ``and`` and ``or`` without brackets, and its result for ``_CLAIMS``."""
    text, result = _term(choices, depth)
    groups = [[result]]
    while joint := next(choices, 0) % 3:
        more, result = _term(choices, depth)
        text += f" {'and' if joint == 1 else 'or'} {more}"
        if joint != 1:
            groups.append([])
        groups[-1].append(result)
    return text, max(map(min, groups))


def _term(choices: Iterator[int], depth: int) -> tuple[str, int]:
    match next(choices, 0) % 4 if depth else 0:
        case 1:
            text, result = _term(choices, depth - 1)
            return f"not {text}", _TRUE - result
        case 2:
            text, result = _any_of(choices, depth - 1)
            return f"({text})", result
        case _:
            return _comparison(next(choices, 0), next(choices, 0))


def _comparison(first: int, second: int) -> tuple[str, int]:
    key, operand = "abcxlmy"[first % 7], _TEXTS[second % 7]
    quoted = (json.dumps(operand), f"`{operand}`", operand if operand in ("web", "1.5") else f"`{operand}`")[second % 3]
    kind, claim = ("value", _CLAIMS.texts.get(key)) if key in "abcx" else ("list", _CLAIMS.lists.get(key))
    name = f'{kind}["{key}"]' if second % 2 else f"{kind}.{key}"
    if second % 11 == 1:
        return f"{key} in {kind}", _FALSE if claim is None else _TRUE
    has = operand in (claim or "" if kind == "value" else claim or ())
    forms = [(f"{quoted} in {name}", has), (f"{quoted} not in {name}", not has)]
    forms += [(f"{name} contains {quoted}", has), (f"{name} not contains {quoted}", not has)]
    if kind == "value":
        forms += [(f"{name}=={quoted}", claim == operand), (f"{name} != {quoted}", claim != operand)]
        forms += [(f"{name} matches `e.$`", claim == "web"), (f"{name} not matches `^$`", claim != "")]
    else:
        forms += [(f"{name} is empty", not claim), (f"{name} is not empty", bool(claim))]
    text, holds = forms[first // 7 % len(forms)]
    return text, _UNKNOWN if claim is None else _TRUE if holds else _FALSE
