"""Selectors of binding rules: conditions on the claims of a JWT, in Consul's language.

``value.NAME`` is a text and ``list.NAME`` a list; both come from the mappings of the auth method. A comparison with a missing
claim is neither true nor false, so a selector never matches because something is missing. Only
``NAME in value`` and ``NAME in list`` ask whether a claim is there.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple

from msgspec import Struct

from caserver.server.acl.outlines import outline_of_text, outlines_of_pattern

SELECTOR_MAX = 1024  # characters
NESTING_MAX = 30  # brackets and `not`
_PATTERN_MEMORY = 64 << 10  # bytes; a larger pattern could need a second for a long claim
_WORD = re.compile(
    r"""\s*(?:(?P<name>[a-zA-Z][a-zA-Z0-9_]*)|(?P<number>-?\d+(?:\.\d+)?)"""
    r"""|(?P<text>"(?:[^"\\]|\\.)*"|`[^`]*`)|(?P<sign>==|!=|[().[\]])|(?P<end>$))""",
    re.ASCII,
)
VALUE, LIST = "value.", "list."
_ALL = ("value", "list")  # the names of all texts, and of all lists


class Values(Struct, frozen=True):
    """The mapped claims of one JWT; a missing claim has no entry."""

    texts: Mapping[str, str]
    lists: Mapping[str, tuple[str, ...]]


_Condition = Callable[[Values], bool | None]  # None: a claim is missing


class Selector(Struct, frozen=True):
    """A parsed selector."""

    names: frozenset[str]  # of the claims that it reads, such as ``value.service``
    condition: _Condition
    tests_presence: bool = False  # it has ``NAME in value`` or ``NAME in list``

    def matches(self, values: Values) -> bool:
        """Return whether the condition is true."""
        return self.condition(values) is True


def parse_selector(text: str) -> Selector:
    """Parse a selector; an empty one matches every JWT. ValueError says what is wrong."""
    if not text.strip():
        return Selector(frozenset(), lambda _: True)
    if len(text) > SELECTOR_MAX:
        raise ValueError(f"it has more than {SELECTOR_MAX} characters")
    parser = _Parser(text)
    return Selector(condition=parser.whole(), names=frozenset(parser.names), tests_presence=parser.tests_presence)


def requires_own_value(text: str, is_own: Callable[[str, str], bool]) -> bool:
    """Return whether a valid selector is false unless some claim has a value that no stranger can get.

    ``is_own`` says that of a name, such as ``value.project``, and the outline of its values.
    """
    return bool(text.strip()) and _ForStranger(text, is_own).whole()(Values({}, {})) is False


class _Word(NamedTuple):
    text: str
    kind: str  # name, number, text or sign; empty at the end


_END = _Word("", "")


class _Parser:
    def __init__(self, text: str) -> None:
        self.names: set[str] = set()
        self.tests_presence = False
        self._words = _split(text)
        if sum(word in {("(", "sign"), ("not", "name")} for word in self._words) > NESTING_MAX:
            raise ValueError(f"it has more than {NESTING_MAX} brackets and negations")

    def whole(self) -> _Condition:
        condition = self._or()
        if self._words[0] != _END:
            raise ValueError(f'unexpected "{self._words[0].text}"; join comparisons with `and` or `or`')
        return condition

    def _accept(self, *wanted: str) -> bool:
        """Take the next words if they are these."""
        coming = self._words[: len(wanted)]
        if tuple(word.text for word in coming) != wanted or not all(word.kind in {"name", "sign"} for word in coming):
            return False
        del self._words[: len(wanted)]
        return True

    def _or(self) -> _Condition:
        first = self._and()
        return _either(first, self._or()) if self._accept("or") else first

    def _and(self) -> _Condition:
        first = self._not()
        return _both(first, self._and()) if self._accept("and") else first

    def _not(self) -> _Condition:
        if self._accept("not"):
            return _opposite(self._not())
        if not self._accept("("):
            return self._comparison()
        inner = self._or()
        if not self._accept(")"):
            raise ValueError('a ")" is missing')
        return inner

    def _comparison(self) -> _Condition:
        """Read ``NAME OPERATOR VALUE``, ``NAME is empty`` or ``VALUE in NAME``."""
        first = self._operand()
        if self._accept("in"):
            return self._membership(self._operand(), first)
        if self._accept("not", "in"):
            return _opposite(self._membership(self._operand(), first))
        if self._accept("contains"):
            return self._membership(first, self._operand())
        if self._accept("not", "contains"):
            return _opposite(self._membership(first, self._operand()))
        return self._test(self._name(first))

    def _membership(self, whole: str, part: str) -> _Condition:
        if whole not in _ALL:
            return _has(self._name(whole), part)
        self.tests_presence = True
        is_text = self._name(f"{whole}.{part}").startswith(VALUE)
        return lambda values: part in (values.texts if is_text else values.lists)

    def _test(self, name: str) -> _Condition:
        if self._accept("=="):
            return self._equality(name, self._operand())
        if self._accept("!="):
            return _opposite(self._equality(name, self._operand()))
        if self._accept("is", "empty"):
            return _is_empty(name)
        if self._accept("is", "not", "empty"):
            return _opposite(_is_empty(name))
        wrap = _opposite if self._accept("not") else _same
        if self._accept("matches"):
            return wrap(self._match(name, self._operand()))
        raise ValueError(f'"{name}" needs ==, !=, contains, matches or "is empty" after it')

    def _equality(self, name: str, text: str) -> _Condition:
        return _text(name, text.__eq__)

    def _match(self, name: str, pattern: str) -> _Condition:
        return _text(name, _pattern(pattern))

    def _operand(self) -> str:
        """Read a value or a name: ``value.sub`` and ``value["sub"]`` are the same."""
        word = self._words.pop(0)
        if word.kind in {"", "sign"}:
            raise ValueError(
                f'a value is missing before "{word.text}"' if word.text else "a value is missing at the end"
            )
        found = word.text
        while word.kind == "name" and self._words[0].text in {".", "["} and self._words[0].kind == "sign":
            bracket = self._accept("[") or not self._accept(".")
            part = self._words.pop(0)
            if part.kind != ("text" if bracket else "name") or (bracket and not self._accept("]")):
                raise ValueError(f'"{found}" is followed by something that is not a name')
            found += f".{part.text}"
        return found

    def _name(self, given: str) -> str:
        if not given.startswith((VALUE, LIST)):
            raise ValueError(f'"{given}" is not a claim; names begin with {VALUE} or {LIST}')
        self.names.add(given)
        return given


class _ForStranger(_Parser):
    """Reads a selector for a stranger's JWT: a test for own values is false, and all other tests may go either way."""

    def __init__(self, text: str, is_own: Callable[[str, str], bool]) -> None:
        super().__init__(text)
        self._is_own = is_own

    def _membership(self, whole: str, part: str) -> _Condition:
        if whole.startswith(LIST):
            return self._equality(whole, part)
        return lambda _: None  # a stranger can choose a name that contains the given one

    def _equality(self, name: str, text: str) -> _Condition:
        return self._fits(name, [outline_of_text(text)])

    def _match(self, name: str, pattern: str) -> _Condition:
        return self._fits(name, outlines_of_pattern(pattern))

    def _fits(self, name: str, outlines: Iterable[str]) -> _Condition:
        result = False if all(self._is_own(name, outline) for outline in outlines) else None
        return lambda _: result


def _split(text: str) -> list[_Word]:
    words, at = [], 0
    while text[at:].strip():
        match = _WORD.match(text, at)
        if match is None or match.lastgroup is None:
            raise ValueError(f'unexpected character "{text[at:].lstrip()[0]}"')
        found = match[match.lastgroup]
        if match.lastgroup == "text":
            found = found[1:-1] if found[0] == "`" else str(json.loads(found, strict=False))
            found = re.sub("[\ud800-\udfff]", "\ufffd", found)  # lone surrogates, as in claims: UTF-8 has none
        words.append(_Word(found, match.lastgroup))
        at = match.end()
    return [*words, _END]


def _text(name: str, test: Callable[[str], bool]) -> _Condition:
    if name.startswith(LIST):
        raise ValueError(f'"{name}" is a list; use in, contains or "is empty"')
    key = name.removeprefix(VALUE)
    return lambda values: None if (found := values.texts.get(key)) is None else test(found)


def _pattern(text: str) -> Callable[[str], bool]:
    """Return a test for a regular expression in Go's syntax. Its time never grows exponentially, as with ``re``."""
    import re2  # noqa: PLC0415 - few servers need it

    options = re2.Options()
    options.log_errors, options.max_mem = False, _PATTERN_MEMORY
    try:
        pattern = re2.compile(text.encode(), options)
    except re2.error as exc:
        raise ValueError(f"invalid pattern: {exc.args[0].decode()}") from exc
    return lambda found: pattern.search(found.encode(errors="replace")) is not None


def _has(name: str, part: str) -> _Condition:
    """Test for an element of a list, or for a part of a text."""
    if name.startswith(VALUE):
        return _text(name, lambda found: part in found)
    key = name.removeprefix(LIST)
    return lambda values: None if (found := values.lists.get(key)) is None else part in found


def _is_empty(name: str) -> _Condition:
    if name.startswith(VALUE):
        raise ValueError(f'"{name}" is a text; compare it with ""')
    key = name.removeprefix(LIST)
    return lambda values: None if (found := values.lists.get(key)) is None else not found


def _same(condition: _Condition) -> _Condition:
    return condition


def _opposite(condition: _Condition) -> _Condition:
    return lambda values: None if (found := condition(values)) is None else not found


def _both(first: _Condition, second: _Condition) -> _Condition:
    def condition(values: Values) -> bool | None:
        found = {first(values), second(values)}
        return False if False in found else None if None in found else True

    return condition


def _either(first: _Condition, second: _Condition) -> _Condition:
    return _opposite(_both(_opposite(first), _opposite(second)))
