"""Finds the commands that our source tells a user to type, and judges each one with the parser of that command."""

from __future__ import annotations

import ast
import io
import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from contextlib import redirect_stderr, suppress
from dataclasses import replace
from itertools import takewhile
from pathlib import Path
from typing import NamedTuple

from caserver.cli.frame.flags import Command, Flag, Kind, Parsed, Takes, UsageError
from caserver.cli.frame.verbs import VERBS, find, subcommands
from caserver.cli.manual.help import SHIPPED, pages

HOLE = "\N{REPLACEMENT CHARACTER}" * 8  # a value that the program fills in; as long as a short ID
_DECLARATIONS = {"Command", "Flag", "Subject", "Setting", "Meta"}  # their texts are help
# A misuse shows only an example, and an agent logs an explained refusal.
_NEEDS_NO_FLAGS = re.compile(r"with_own_flags|UsageError|Explained|_log\.\w+")
_PROGRAM = re.compile(rf"(?<![\w/.=-])(?<!-n )(?<!the )(?<!\$\()caserver (?=[a-z{HOLE[0]}])")
_ORDER = re.compile(r"\b[Rr]un(?: first| also)?:?\s+`?\Z")
_INTRODUCTION = re.compile(r"(?:: +|\$ |\n *)\Z")
_END = re.compile(r"[`\n|)]|[;,:.](?:\s|\Z)| [(>#&]| < | {2}|\Z")
_PLACEHOLDER = re.compile(r"(?<![\w$.-])(?!CA\b)[A-Z][A-Z_]+(?![\w=])|<[\w -]+>|\.\.\.")
_TEMPLATE = re.compile(r"\{\{.*?\}\}|\$\{[^{}]*\}|\{\w*\}|%[sd]|' ~ .*? ~ '|' ~ \w+")
_COMMENT = re.compile(r"^\s*(?:#|//|/?\*)|\s(?:#|//) ")


class Text(NamedTuple):
    """A text of the source, with ``HOLE`` for each value."""

    line: int
    words: str
    is_help: bool = False  # it explains a command in general, so it may have placeholders
    gets_flags: bool = False  # the command line adds the user's flags, or the reader of a log has none


def faults_in(file: Path) -> list[str]:
    """Return the wrong advice in a file of any language."""
    source = file.read_text()
    texts = _Python(source).texts() if file.suffix == ".py" else _lines(source)
    return [
        f"{file}:{text.line}: {line.replace(HOLE, '{}')}: {fault}"
        for text in texts
        for line, fault in _judged(text)
        if fault
    ]


def orders_without_flags(file: Path) -> list[str]:
    """Return the commands of a module that a user must type, and that would not reach the user's servers."""
    found = []
    for text in _Python(file.read_text()).texts():
        for start in () if text.is_help or text.gets_flags else _PROGRAM.finditer(text.words):
            before = text.words[: start.start()]
            spelling, arguments = find(_split(text.words[start.end() :], before[-1:]))
            flags = {flag.name for _, group in VERBS[spelling].flags for flag in group} if spelling else ()
            is_to_type = _ORDER.search(before) or (before and _INTRODUCTION.search(before))
            if is_to_type and "http-addr" in flags and "-h" not in arguments:
                found.append(f"{file}:{text.line}: caserver {spelling}")
    return found


def _lines(source: str) -> Iterator[Text]:
    for number, line in enumerate(source.splitlines(), 1):
        yield Text(number, _TEMPLATE.sub(HOLE, line.replace("\\`", "`")), is_help=bool(_COMMENT.search(line)))


class _Python:
    """The texts of a module, without its docstrings. A name that has only one value stands for that value."""

    def __init__(self, source: str) -> None:
        self._tree = ast.parse(source)
        self._values = dict[str, ast.expr | None]()
        self._functions = {"remedies.run": "run", "remedies.runbook": "runbook"}
        for node in ast.walk(self._tree):
            match node:
                case ast.Assign(targets=[ast.Name(id=name)]):
                    self._values[name] = None if name in self._values else node.value
                case ast.arg(arg=name) | ast.AugAssign(target=ast.Name(id=name)):
                    self._values[name] = None
                case ast.ImportFrom(module="caserver.remedies"):
                    self._functions |= {each.asname or each.name: each.name for each in node.names}

    def texts(self, node: ast.AST | None = None, *, is_help: bool = False, gets_flags: bool = False) -> Iterator[Text]:
        match node := node or self._tree:
            case ast.Expr(value=ast.Constant()):
                return
            case ast.Constant() | ast.JoinedStr() | ast.BinOp(op=ast.Add(), left=ast.Constant() | ast.JoinedStr()):
                yield Text(node.lineno, self._words(node), is_help, gets_flags)
                for part in self._other_parts(node):
                    yield from self.texts(part, is_help=is_help, gets_flags=gets_flags)
                return
            case ast.Call():
                if ast.unparse(node.func).endswith("Thread"):  # its name begins with that of the program
                    return
                is_help |= ast.unparse(node.func) in _DECLARATIONS
                gets_flags |= bool(_NEEDS_NO_FLAGS.fullmatch(ast.unparse(node.func)))
                yield from self._of_remedy(node)
        for child in ast.iter_child_nodes(node):
            yield from self.texts(child, is_help=is_help, gets_flags=gets_flags)

    def _of_remedy(self, call: ast.Call) -> Iterator[Text]:
        function = self._functions.get(ast.unparse(call.func))
        if function in ("run", "runbook"):
            first, *others = call.args
            start = "caserver help" if function == "runbook" else "caserver"
            for words in (first.body, first.orelse) if isinstance(first, ast.IfExp) else (first,):
                line = [start, self._words(words), *(shlex.quote(self._words(each)) for each in others)]
                yield Text(call.lineno, f"run: {' '.join(line)}", gets_flags=True)

    def _other_parts(self, node: ast.AST) -> Iterator[ast.AST]:
        """Yield the expressions inside a text."""
        match node:
            case ast.JoinedStr() | ast.BinOp(op=ast.Add()):
                for child in ast.iter_child_nodes(node):
                    yield from self._other_parts(child)
            case ast.Constant():
                pass
            case _:
                yield node

    def _words(self, node: ast.AST | None, seen: tuple[str, ...] = ()) -> str:
        match node:
            case ast.Constant(value=str(text)):
                return re.sub(r"\{\w*\}", HOLE, text)
            case ast.JoinedStr(values=parts):
                return "".join(self._words(part, seen) for part in parts)
            case (
                ast.Starred(value=ast.GeneratorExp(elt=value) | ast.ListComp(elt=value))
                | ast.FormattedValue(value=value)
            ):
                return self._words(value, seen)
            case ast.BinOp(op=ast.Add(), left=left, right=right):
                return self._words(left, seen) + self._words(right, seen)
            case ast.Name(id=name) if name not in seen:
                return self._words(self._values.get(name), (*seen, name))
        return HOLE


def _judged(text: Text) -> Iterator[tuple[str, str]]:
    """Yield each command of a text with its fault, which is empty if it has none."""
    for found in _PROGRAM.finditer(text.words):
        before = text.words[: found.start()]
        words = _split(text.words[found.end() :], before[-1:])
        is_order = bool(_ORDER.search(before))
        is_quoted = before.endswith("`")
        is_command = is_order or is_quoted or find(words)[0] or subcommands("".join(words[:1]))
        if is_command and not before.endswith("Usage: "):  # otherwise a sentence about the program
            is_to_type = is_order or bool(_INTRODUCTION.search(before))
            yield " ".join(["caserver", *words]), _fault(words, is_to_type=is_to_type, is_help=text.is_help)


def _split(rest: str, opening: str) -> list[str]:
    """Return the words of the command at the beginning of ``rest``."""
    if opening and opening in "`'\"":
        rest = rest.partition(opening)[0]
    for end in _END.finditer(rest):
        with suppress(ValueError):  # the end is inside a quoted value
            return shlex.split(rest[: end.start()])
    return re.split("['\"]", rest)[0].split()


def _fault(words: list[str], *, is_to_type: bool, is_help: bool) -> str:
    """Return why the words after "caserver" fail; empty if they work.

    A line to type must be complete. Prose may name a command with only some of its arguments, and a flag without its value.
    """
    if (placeholder := _PLACEHOLDER.search(" ".join(words))) and not is_help:
        return f"{placeholder[0]} is a placeholder"
    words = [_PLACEHOLDER.sub(HOLE, word) for word in words]
    spelling, arguments = find(words)
    if spelling == "help":
        return _fault_of_page(" ".join(arguments))
    if spelling:
        return _fault_of_arguments(VERBS[spelling], arguments, is_to_type=is_to_type and not is_help)
    known = [*takewhile(lambda word: HOLE not in word and word != "-h", words)]
    is_group = bool(subcommands(" ".join(known))) and (known != words or not is_to_type)
    return "" if is_group or not known else "no such command"


def _fault_of_page(name: str) -> str:
    is_file = name.partition("/")[0] in ("configs", "deploy") and (SHIPPED / name).exists()
    return "" if name in ("", "commands", *pages()) or HOLE in name or is_file else "no such page"


def _fault_of_arguments(command: Command, arguments: Sequence[str], *, is_to_type: bool) -> str:
    flags = {flag.name: flag for _, group in command.flags for flag in group}
    typed = [word for each in arguments if (word := _filled(each, flags, is_to_type=is_to_type))]
    is_whole = is_to_type and len(typed) == len(arguments)  # otherwise a value may be the argument, or more flags
    if command.subject and not is_whole:
        command = replace(command, subject=replace(command.subject, is_optional=True))
    try:
        with redirect_stderr(io.StringIO()) as warnings:
            parsed = command.parse(typed)
    except UsageError as exc:
        return str(exc)
    return warnings.getvalue().strip() or (_missing(command, parsed) if is_whole else "")


def _filled(word: str, flags: Mapping[str, Flag], *, is_to_type: bool) -> str:
    """Return an argument with an example for its value; empty if the whole argument is unknown."""
    name, equals, value = word.partition("=")
    flag = flags.get(name.lstrip("-").partition(HOLE)[0]) if word.startswith("-") else None
    if flag and (HOLE in word or not (equals or is_to_type)):
        example = next(iter(flag.choices), "1h" if flag.kind is Kind.DURATION else "example")
        return f"-{flag.name}" if flag.takes is Takes.NOTHING else f"-{flag.name}={example}"
    return "" if HOLE in name else name + equals + value.replace(HOLE, "example")


def _missing(command: Command, parsed: Parsed) -> str:
    """Name what the usage line demands, because the command itself checks that only when it runs."""
    demanded = re.sub(r"\[[^]]*\]|< FILE", "", command.usage)
    if parsed.help_wanted or command.subject or " | " in demanded:
        return ""
    for word in demanded.split():
        if not (parsed.given.get(word[1:].partition("=")[0]) if word.startswith("-") else parsed.arguments):
            return f"{word} is missing"
    return ""
