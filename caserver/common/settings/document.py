"""Read configuration files, HCL or JSON, as nested mappings with the line of every key.

HCL is read as Consul reads it (version 1 of the language), except that interpolation is refused. Messages give positions,
names of keys and placeholders, but never quote other text: it may be a secret.
"""

from __future__ import annotations

import json
import re
import sys
import textwrap
from array import array
from bisect import bisect_right
from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path
from typing import cast

from msgspec import Struct, field, structs

from caserver.common.text import placeholders, untrusted_json
from caserver.common.text.fields import Fault
from caserver.common.text.quoting import printable
from caserver.common.text.text_files import Unreadable, read_text

KeyPath = tuple[str, ...]

SUFFIXES = (".hcl", ".json")
DIRECTORY = "${dir}"  # in a file, it stands for the directory of that file
MAX_BYTES = 1 << 20  # real configuration files have a few kilobytes
_FAULTS_MAX = 100  # of one text; each repeats its key, which can be long
# Of a file that declares objects. A cluster stores 16 MiB of rules, in which a block takes over 100 bytes, and a key 10.
BLOCKS_MAX = 200_000  # also for the items of one list
KEYS_MAX = 2_000_000
ITEMS_MAX = 1_000_000  # of all lists together
_CONFLICT = r"(?:<{7}|={7}|>{7}|\|{7})(?=\s|$)"  # git's marks, at the beginning of a line
_RESOLVE = "resolve the merge conflict, and remove its marks"
_LEADING_KEY = re.compile(r'^\{?([ \t]*+)"?([\w-]++)"?[ \t]*+(?:[={:"]|\w+ *+\{)', re.MULTILINE)
_TOO_DEEP = ("nested too deeply", "a configuration has only a few levels")
_TOKENS = r"""
      (?P<skip> (?> (?: [ \t\r\n]++ | \#[^\n]*+ | //[^\n]*+ | /\*(?s:.*?)\*/ )+ ) )
    | (?P<heredoc> <<-?(?P<mark>[A-Za-z][\w.-]*)[ \t]*+\r?\n )
    | (?P<string> "(?>(?:TEXT|\\.)*)" )
    | (?P<word> (?:-[ ]++(?=[0-9]))? [\w-][\w.+-]* )
    | (?P<sign> [][{}()=:,] )
"""
_COMMENT_LINE = re.compile(r"^[ \t]*+(?:#|//).*", re.MULTILINE)  # of the rules in a heredoc
_BRACED = r"\$\{[^{}\\\n]*+\}"  # may hold quotes
_INTEGER = re.compile(r"-?[0-9]{1,18}")
_FLOAT = re.compile(r"-?[0-9]{1,18}(\.[0-9]{1,18})?([eE][+-]?[0-9]{1,2})?")
_CONSTANTS: Mapping[str, bool | None] = {"true": True, "false": False, "null": None}
_ESCAPE = re.compile(r"\\u([0-9a-fA-F]{4})|\\U([0-9a-fA-F]{8})|\\(.)|([$%])\4\{|[$%]\{")
_SIMPLE_ESCAPES = {"n": "\n", "r": "\r", "t": "\t", '"': '"', "\\": "\\"}
_SURROGATES = range(0xD800, 0xE000)
_LISTED = {"check", "service", "watches"}  # blocks that Consul accepts several times in one file
_END = "end of file"
_SYNTAX_REMEDY = "check quotes, commas and braces up to here"
_JSON_STRING = re.compile(r'"(?>(?:[^"\\\n]++|\\.)*)"?')
_NOT_JSON = (  # outside of strings
    (rf"(?m)^{_CONFLICT}", _RESOLVE),
    (r"```", "remove the lines with ```"),
    (r"//|/\*|#", "remove the comments, which JSON does not have"),
    (r",\s*+[]}]", "remove the comma before a closing bracket"),
)
# First character of a token that has no end -> problem and remedy.
_UNFINISHED = {
    '"': ("the text has no closing quote on its line", r"write \n for a line break, or use a heredoc (<<EOF)"),
    "<": ("the heredoc does not end", "write its mark on a line of its own"),
    "/": ("the comment does not end", "end it with */"),
}


class Placeholder(Struct, frozen=True):
    """A text that looks like an unfilled part of a template. Some keys take such texts, so the caller decides."""

    key: str  # the last one of its path
    warning: str


class Document(Struct, frozen=True):
    """The content of one file. If there are faults, ``values`` holds the readable part."""

    name: str  # the path as the operator wrote it
    values: Mapping[str, object] = field(default_factory=dict)  # may hold keys and secrets
    lines: Mapping[KeyPath, int] = field(default_factory=dict)  # line of each key; empty for JSON
    faults: tuple[Fault, ...] = ()
    apparent_keys: tuple[str, ...] = ()  # of declarations that cannot be read: the keys on the least indented lines
    placeholders: tuple[Placeholder, ...] = ()

    __repr__ = object.__repr__  # hides the secrets


def read(path: Path, *, file_format: str | None = None) -> Document:
    """Read one file. Its suffix tells the format unless ``file_format`` (hcl or json) is given."""
    name, suffix = str(path), f".{file_format}" if file_format else path.suffix.lower()
    text = _text_of(path, suffix, MAX_BYTES)
    if isinstance(text, Document):
        return text
    if suffix != ".json":
        return parse_hcl(name, text, is_file=True)
    found, reader = parse_json(name, text, max_values=MAX_BYTES), _HCL(name, text, is_file=True)
    if found.values:
        reader.scan_json()
    return structs.replace(found, placeholders=tuple(reader.placeholders))


def read_declarations(path: Path, *, listed: Collection[str], limit: int) -> Document:
    """Read a file that declares many objects, and may repeat the blocks in ``listed``.

    The result has lines for JSON, too. The path of an item of a list ends with the number of the item, from 1.
    """
    suffix = path.suffix.lower()
    text = _text_of(path, suffix, limit)
    if isinstance(text, Document):
        return text
    reader = _Declarations(str(path), text, listed)
    try:
        if suffix == ".hcl":
            found = _read(str(path), reader)
        else:
            reader.scan_json()  # first, because it limits the memory
            found = parse_json(str(path), text, max_values=limit)
            found = structs.replace(found, lines=reader.lines, placeholders=tuple(reader.placeholders))
    except _TooMany as exc:
        found = _failed(str(path), f"has more than {exc}, which no cluster can store", "check what has written it")
    except RecursionError:  # the rest was not counted, and the reader of JSON would go deeper
        found = _failed(str(path), *_TOO_DEEP)
    return found if found.values else structs.replace(found, apparent_keys=_apparent_keys(text))


def _apparent_keys(text: str) -> tuple[str, ...]:
    found = _LEADING_KEY.findall(text, 0, MAX_BYTES)
    least = min((len(indent) for indent, _ in found), default=0)
    return tuple(dict.fromkeys(key for indent, key in found if len(indent) == least))


def _text_of(path: Path, suffix: str, limit: int) -> str | Document:
    """Return the text of a file, or a document with the reason why it has none."""
    name = str(path)
    if suffix not in SUFFIXES and _is_missing(path):  # such as a directory of settings
        return _failed(name, "does not exist", "check the path")
    if suffix not in SUFFIXES:
        return _failed(name, "the file name does not tell the format", "name the file *.hcl or *.json")
    try:
        return read_text(path, may_be_empty=suffix == ".hcl", limit=limit)
    except Unreadable as exc:
        return _failed(name, f"cannot be read ({exc.strerror})", exc.remedy)


def _is_missing(path: Path) -> bool:
    try:
        path.stat()
    except OSError as exc:
        return isinstance(exc, FileNotFoundError)
    return False


def begins_with_directory(text: str) -> bool:
    """Return whether the first part of a path is ``DIRECTORY``."""
    return text.partition("/")[0] == DIRECTORY


def parse_json(name: str, text: str, *, max_values: int = untrusted_json.MAX_VALUES) -> Document:
    """Read a JSON object."""
    try:
        values = untrusted_json.decode(text, max_values=max_values)
    except ValueError as exc:
        return _failed(name, str(exc), _json_remedy(text))
    return Document(name, values) if isinstance(values, dict) else _failed(name, "not a JSON object", "write { ... }")


def _json_remedy(text: str) -> str:
    bare = _JSON_STRING.sub('""', text)
    return next((remedy for pattern, remedy in _NOT_JSON if re.search(pattern, bare)), _SYNTAX_REMEDY)


def parse_hcl(name: str, text: str, *, is_file: bool = False) -> Document:
    """Read HCL text. In a file, ``${dir}`` at the beginning of a path stays for the caller to replace."""
    return _read(name, _HCL(name, text, is_file=is_file))


def hcl_string(text: str) -> str:
    """Return a text in quotes, such that ``parse_hcl`` reads it unchanged."""
    escaped = "".join(map(_written, text))
    return '"' + re.sub(r"([$%])\{", r"\1\1{", escaped) + '"'


def _written(character: str) -> str:
    if character in _SIMPLE_ESCAPES.values():
        return json.dumps(character)[1:-1]
    if character.isprintable() and character != "\ufffd":  # the reader of files takes U+FFFD for a wrong encoding
        return character
    return f"\\u{ord(character):04x}" if character <= "\uffff" else f"\\U{ord(character):08x}"


def parse_policy(name: str, text: str) -> Document:
    """Read the rules of a policy, HCL or JSON. A key may repeat, so each table maps it to the list of its values."""
    if not text.lstrip().startswith("{"):
        return _read(name, _PolicyHCL(name, text, is_file=False))
    try:
        return Document(name, json.loads(text, object_pairs_hook=_with_repeats))
    except ValueError as exc:
        return _failed(name, f"invalid JSON: {exc}", _json_remedy(text))
    except RecursionError:
        return _failed(name, *_TOO_DEEP)


def _with_repeats(pairs: list[tuple[str, object]]) -> dict[str, list[object]]:
    table: dict[str, list[object]] = {}
    for key, value in pairs:
        table.setdefault(re.sub("[\ud800-\udfff]", "\ufffd", key), []).append(value)  # UTF-8 has no lone surrogates
    return table


def _read(name: str, reader: _HCL) -> Document:
    try:
        values = reader.file()
    except _SyntaxFault as exc:
        return Document(name, faults=(*reader.faults, exc.fault))
    except RecursionError:
        return _failed(name, *_TOO_DEEP)
    return Document(name, values, reader.lines, tuple(reader.faults), placeholders=tuple(reader.placeholders))


def _failed(name: str, problem: str, remedy: str) -> Document:
    return Document(name, faults=(Fault(name, problem, remedy),))


class _SyntaxFault(Exception):
    """The text cannot be read any further."""

    def __init__(self, fault: Fault) -> None:
        super().__init__()
        self.fault = fault


class _TooMany(Exception):
    """The text exceeds a limit; the argument names it."""


class _Token(Struct, frozen=True):
    kind: str  # string, heredoc or word; a sign is its own kind
    text: str
    at: int  # offset in the file


class _HCL:
    """Recursive-descent reader of one text. A wrong value is noted as a fault and reading goes on."""

    _tokens = re.compile(_TOKENS.replace("TEXT", r'[^"\\\n]++'), re.VERBOSE)
    _unfinished: Mapping[str, tuple[str, str]] = _UNFINISHED
    _listed: Collection[str] = _LISTED

    def __init__(self, name: str, text: str, *, is_file: bool) -> None:
        self._name, self._text, self._is_file = name, text, is_file
        self._line_ends = array(
            "I", (found.start() for found in re.finditer("\n", text))
        )  # a list needs 40 bytes a line
        self._at = 0  # offset behind the current token
        self._token = _Token(_END, "", 0)
        self._blocks: set[KeyPath] = set()
        self.lines: dict[KeyPath, int] = {}
        self.faults: list[Fault] = []
        self.placeholders: list[Placeholder] = []
        self._is_json = False

    def file(self) -> dict[str, object]:
        """Read the whole text."""
        self._advance()
        values: dict[str, object] = {}
        self._statements(values, (), end=_END)
        return values

    def scan_json(self) -> None:
        """Find the lines and the placeholders of valid JSON, which is nearly a value of HCL; RecursionError."""
        self._is_json = True
        with suppress(_SyntaxFault):
            self._advance()
            self._value(())

    # Tokens

    def _advance(self) -> _Token:
        """Step to the next token; return the current one."""
        current = self._token
        found = self._tokens.match(self._text, self._at)
        if found and found["skip"]:
            self._at = found.end()
            found = self._tokens.match(self._text, self._at)
        if self._at == len(self._text):
            self._token = _Token(_END, "", self._at)
        elif found is None:
            problem, remedy = self._unfinished.get(self._text[self._at], ("unexpected character", _SYNTAX_REMEDY))
            raise self._syntax_fault(self._at, problem, remedy)
        elif found["mark"]:
            self._token = self._heredoc(found)
        else:
            self._token = _Token(found["sign"] or str(found.lastgroup), found[0], found.start())
            self._at = found.end()
        return current

    def _heredoc(self, opening: re.Match[str]) -> _Token:
        closing = re.compile(rf"^[ \t]*{re.escape(opening['mark'])}[ \t]*(?=\r?$)", re.MULTILINE)
        found = closing.search(self._text, opening.end())
        if found is None:
            raise self._syntax_fault(opening.start(), *_UNFINISHED["<"])
        self._at = found.end()
        content = self._text[opening.end() : found.start()]
        if opening[0].startswith("<<-"):
            line_end = "\r\n" if opening[0].endswith("\r\n") else "\n"  # dedent takes a lone CR for text
            content = textwrap.dedent(content.replace(line_end, "\n")).replace("\n", line_end)
        return _Token("heredoc", content, opening.start())

    def _expect(self, kind: str) -> None:
        if self._token.kind != kind:
            raise self._unexpected(f'"{kind}"')
        self._advance()

    def _unexpected(self, expected: str) -> _SyntaxFault:
        kind = self._token.kind
        shown = f'"{kind}"' if len(kind) == 1 else kind
        first = self._token.at == len(self._text) - len(self._text.lstrip())
        remedy = "a JSON file must be named *.json" if kind == "{" and first else _SYNTAX_REMEDY
        return self._syntax_fault(self._token.at, f"unexpected {shown}, expected {expected}", remedy)

    def _syntax_fault(self, at: int, problem: str, remedy: str) -> _SyntaxFault:
        line = self._line(at)
        column = at - (self._line_ends[line - 2] if line > 1 else -1)
        if re.compile(_CONFLICT).match(self._text, at - column + 1):
            problem, remedy = "the line is a mark of a merge conflict", _RESOLVE
        return _SyntaxFault(Fault(f"{self._name}:{line}:{column}", problem, remedy))

    def _line(self, at: int) -> int:
        return bisect_right(self._line_ends, at - 1) + 1

    # Statements

    def _statements(self, target: dict[str, object], path: KeyPath, *, end: str) -> None:
        """Read ``key = value`` and ``key "label" { ... }`` into ``target``; commas between them are optional."""
        while self._token.kind != end:
            if self._token.kind == ",":
                self._advance()
                continue
            if self._token.kind not in ("word", "string"):
                raise self._unexpected("a key" if end == _END else f'a key or "{end}"')
            line = self._line(self._token.at)
            key = self._key()
            if self._token.kind in ("=", ":"):
                self._advance()
                self._put(target, (*path, key), self._value((*path, key)), line)
            else:
                self._block(target, (*path, key), line)
        self._advance()

    def _key(self) -> str:
        token = self._advance()
        return token.text if token.kind == "word" else self._unescaped(token, ())

    def _block(self, target: dict[str, object], path: KeyPath, line: int) -> None:
        labelled = False
        while self._token.kind in ("word", "string"):
            if len(path) >= untrusted_json.MAX_DEPTH:  # each label stores its whole path
                raise self._syntax_fault(self._token.at, *_TOO_DEEP)
            labelled = True
            target = self._outer_table(target, path, line)
            path = (*path, self._key())
        self._expect("{")
        existing = target.get(path[-1])
        if not labelled and path[-1] in self._listed:
            self._listed_block(target, path, line)
        elif not labelled and path in self._blocks and isinstance(existing, dict):
            # Consul merges blocks of one name. Two blocks with the same label are a copy-and-paste mistake.
            self._statements(existing, path, end="}")
        else:
            self._blocks.add(path)
            self._put(target, path, self._table(path), line)

    def _outer_table(self, target: dict[str, object], path: KeyPath, line: int) -> dict[str, object]:
        """Return the table that holds the labelled blocks of one name."""
        found = target.setdefault(path[-1], {})
        self.lines.setdefault(path, line)
        if isinstance(found, dict):
            return found
        self._repeated(path, line)
        return {}

    def _listed_block(self, target: dict[str, object], path: KeyPath, line: int) -> None:
        found = target.setdefault(path[-1], [])
        block = self._table(self._item(path, len(found) if isinstance(found, list) else 0, line))
        self.lines.setdefault(path, line)
        if isinstance(found, list):
            found.append(block)
        else:
            self._repeated(path, line)

    def _item(self, path: KeyPath, _earlier: int, _line: int) -> KeyPath:
        """Return the path of the next item of a list."""
        return path

    def _table(self, path: KeyPath) -> dict[str, object]:
        values: dict[str, object] = {}
        self._statements(values, path, end="}")
        return values

    def _put(self, target: dict[str, object], path: KeyPath, value: object, line: int) -> None:
        if path[-1] in target:
            self._repeated(path, line)
            return
        target[path[-1]] = value
        self.lines[path] = line

    def _repeated(self, path: KeyPath, line: int) -> None:
        self._fault(line, path, f"given twice (first on line {self.lines.get(path)})", "keep one of them")

    # Values

    def _value(self, path: KeyPath) -> object:
        if self._token.kind in (_END, "}", "]", ")", "=", ":", ","):
            raise self._unexpected("a value")
        token = self._advance()
        match token.kind:
            case "string":
                return self._unescaped(token, path)
            case "heredoc":
                self._note_placeholders(_COMMENT_LINE.sub("", token.text), self._line(token.at) + 1, path)
                return token.text
            case "(":
                value = self._value(path)
                self._expect(")")
                return value
            case "[":
                return self._list(path)
            case "{":
                return self._table(path)
            case _:
                return self._plain(token, path)

    def _list(self, path: KeyPath) -> list[object]:
        items: list[object] = []
        while self._token.kind != "]":
            items.append(self._value(self._item(path, len(items), self._line(self._token.at))))
            if self._token.kind != "]":
                self._expect(",")
        self._advance()
        return items

    def _plain(self, token: _Token, path: KeyPath) -> object:
        if token.text in _CONSTANTS:
            return _CONSTANTS[token.text]
        number = token.text.replace(" ", "")
        if _INTEGER.fullmatch(number):
            return int(number)
        if _FLOAT.fullmatch(number):
            return float(number)
        self._fault(self._line(token.at), path, "neither a number nor true or false", "put text in quotes")
        return None

    def _unescaped(self, token: _Token, path: KeyPath) -> str:
        text = token.text[1:-1]
        if placeholders.MARK.search(text):
            unescaped = text if self._is_json else text.replace("$${", " ").replace("%%{", " ")
            self._note_placeholders(unescaped, self._line(token.at), path)
        return _ESCAPE.sub(lambda found: self._escape(found, self._line(token.at), path), text)

    def _note_placeholders(self, text: str, line: int, path: KeyPath) -> None:
        """Note the first placeholder of each line of a text, as it stands in the file."""
        at = len(DIRECTORY) if self._is_file and begins_with_directory(text) else 0
        while len(self.placeholders) < _FAULTS_MAX and (mark := placeholders.MARK.search(text, at)):
            line += text.count("\n", at, mark.start())
            keep = f'To keep the text, write its "{mark[0]}" as {placeholders.escape(mark)}, in quotes'
            warning = f"{self._place(line, path)}: {placeholders.problem(mark)}. {keep}"
            self.placeholders.append(Placeholder("".join(path[-1:]), printable(warning)))
            if (at := text.find("\n", mark.start())) < 0:
                return

    def _escape(self, found: re.Match[str], line: int, path: KeyPath) -> str:
        short, long, simple, doubled = found.groups()
        if doubled:
            return f"{doubled}{{"
        if self._is_file and found.start() == 0 and begins_with_directory(found.string):
            return found[0]
        if found[0][0] != "\\":
            self._fault(line, path, "interpolation is not evaluated", "write the value, or $${ for the characters ${")
            return ""
        if simple in _SIMPLE_ESCAPES:
            return _SIMPLE_ESCAPES[simple]
        codepoint = int(short or long or "d800", 16)
        if codepoint <= sys.maxunicode and codepoint not in _SURROGATES:
            return chr(codepoint)
        self._fault(line, path, "a backslash starts no known escape", "write \\\\ for a backslash")
        return ""

    def _fault(self, line: int, path: KeyPath, problem: str, remedy: str) -> None:
        if len(self.faults) < _FAULTS_MAX:
            self.faults.append(Fault(self._place(line, path), problem, remedy))

    def _place(self, line: int, path: KeyPath) -> str:
        return f"{self._name}:{line}: {'.'.join(path)}" if path else f"{self._name}:{line}"


class _Declarations(_HCL):
    """Reader of a large text. It knows the line of each item of a list, and stops before the memory runs out."""

    def __init__(self, name: str, text: str, listed: Collection[str]) -> None:
        super().__init__(name, text, is_file=False)
        self._listed = listed
        self._block_count = self._key_count = self._item_count = 0

    def _outer_table(self, target: dict[str, object], path: KeyPath, line: int) -> dict[str, object]:
        self._blocks.add(path)  # an empty block of the same kind may follow
        if path[-1] not in target:
            self._count_block()
        return super()._outer_table(target, path, line)

    def _item(self, path: KeyPath, earlier: int, line: int) -> KeyPath:
        if earlier >= BLOCKS_MAX:
            raise _TooMany(f"{BLOCKS_MAX:,} items in one list")
        self._item_count += 1
        if self._item_count > ITEMS_MAX:
            raise _TooMany(f"{ITEMS_MAX:,} items in its lists")
        item = (*path, str(earlier + 1))
        if len(self.lines) < KEYS_MAX // 2:  # to save memory, later items have the line of their list
            self.lines[item] = line
        return item

    def _table(self, path: KeyPath) -> dict[str, object]:
        self._count_block()
        return super()._table(path)

    def _key(self) -> str:
        self._key_count += 1
        if self._key_count > KEYS_MAX:
            raise _TooMany(f"{KEYS_MAX:,} keys")
        return super()._key()

    def _count_block(self) -> None:
        self._block_count += 1
        if self._block_count > BLOCKS_MAX:
            raise _TooMany(f"{BLOCKS_MAX:,} blocks")


class _PolicyHCL(_HCL):
    """Reader of rules. As in Consul, keys and blocks may repeat, and ``${...}`` and ``$${`` are plain text."""

    _tokens = re.compile(_TOKENS.replace("TEXT", _BRACED + r'|\$(?!\{)|[^"\\\n$]++'), re.VERBOSE)
    _unfinished = _UNFINISHED | {'"': ("the text, or a ${ in it, does not end on its line", "close it")}

    def _block(self, target: dict[str, object], path: KeyPath, line: int) -> None:
        labels: list[str] = []
        while self._token.kind in ("word", "string"):
            if len(path) + len(labels) >= untrusted_json.MAX_DEPTH:
                raise self._syntax_fault(self._token.at, *_TOO_DEEP)
            labels.append(self._key())
        self._expect("{")
        table = self._table((*path, *labels))
        for label in reversed(labels):
            table = {label: [table]}
        self._put(target, path, table, line)

    def _put(self, target: dict[str, object], path: KeyPath, value: object, line: int) -> None:
        cast("list[object]", target.setdefault(path[-1], [])).append(value)
        self.lines.setdefault(path, line)

    def _escape(self, found: re.Match[str], line: int, path: KeyPath) -> str:
        return super()._escape(found, line, path) if found[0][0] == "\\" else found[0]
