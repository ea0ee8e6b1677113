"""Commands as operators write them: their words, the parts that would need a shell, and why a program does not start."""

from __future__ import annotations

import codecs
import errno
import os
import re
import shlex
import shutil
from collections.abc import Sequence
from pathlib import Path

from caserver.common.file_types import is_dir
from caserver.common.text import values
from caserver.common.text.fields import REDACTED
from caserver.common.text.quoting import last_argument, printable
from caserver.common.text.values import Misread, Warn

_QUOTED = re.compile(r"""\\\r?\n|\\.|'[^']*'|"(?:\\.|[^"\\])*\"""", re.DOTALL)
# Of a shell. Inside a word, as in a URL or a pattern, most of these characters are text.
_OPERATOR = re.compile(r"(?<!\S)(?:[12](?=>))?[;&|<>]+|[;>](?!\S)|&&|\$\(|`")
_OPERATOR_ITEM = re.compile(r"[;&|<>]{1,3}|[12&]?>>?(?:&[12]|/\S+)?")
_EXPANSION = re.compile(r"\$\{?[A-Za-z_]\w*\}?|(?<!\S)(?:~(?=/)|#)")
_OF_FIND = {"-exec", "-execdir", "-ok", "-okdir"}  # their command ends with ";"
_OF_SHELL = {"cd", "exec", "exit", "export", "for", "if", "kill", "set", "source", "umask"}
_USE_SHELL = "write sh -c 'COMMAND'"
_VARIABLE = re.compile(r"""(?<![^\s;&|("'])([A-Za-z_]\w*)=.*""", re.DOTALL)  # only a shell knows where its value ends
_AROUND_PATH = re.compile(r"""[\s=@<;|()"']|://""")
_FIRST_LINE_MAX = 256  # bytes that Linux reads of it


def _refuse(problem: str) -> None:
    raise Misread(problem)


def read_command(given: str | Sequence[str], warn: Warn, doubt: Warn = _refuse) -> tuple[str, ...]:
    """Return a program with its arguments, given as a list or as one text with quotes like those of a shell; Misread.

    ``doubt`` learns of lines that look like several commands. Release 0.3.0 ran them as one, which may be what is meant.
    """
    words = split_command(given, warn, doubt)
    if words and (problem := missing_problem(words[0])):
        raise Misread(problem)
    return words


def missing_problem(program: str) -> str:
    """Return why this user finds no such program, with the remedy; empty if there is one."""
    if shutil.which(program):
        return ""
    return variable_problem(program) or _not_executable(program)


def variable_problem(program: str) -> str:
    """Return the remedy if the first word of a command sets a variable; otherwise an empty text."""
    found = _VARIABLE.match(program)
    return f"the command begins with the variable {found[1]}, but no shell runs; write env in front" if found else ""


def directory_problem(command: Sequence[str]) -> str:
    """Return the remedy if a command that runs in / names a file of our working directory; otherwise an empty text."""
    words = command if "/" in command[0] else command[1:]
    is_relative = any(
        os.path.isfile(name) and not os.path.exists(f"/{name}")  # noqa: PTH110, PTH113 - they never raise
        for word in words
        for name in (word, *_AROUND_PATH.split(word))
    )
    return "the command runs in the directory /, so give the whole path of each file" if is_relative else ""


def without_values(word: str) -> str:
    """Return a word of a command without the value of a variable, which may be a credential."""
    return _VARIABLE.sub(rf"\1={REDACTED}", word)


def shown_command(command: Sequence[str]) -> str:
    """Return a command for a log or a message."""
    return shlex.join(map(without_values, command))


def split_command(given: str | Sequence[str], warn: Warn, doubt: Warn = _refuse) -> tuple[str, ...]:
    """Like ``read_command``, but the program need not be on this machine."""
    words = _split(given, warn, doubt) if isinstance(given, str) else _listed(given, warn)
    if not words:
        return ()
    if not words[0]:
        raise Misread("the name of the program is empty; give its path, or remove the setting")
    program = values.path(words[0], warn)
    if "\0" in "".join(words):
        raise Misread("the command has a NUL character; remove it")
    return program, *words[1:]


def _split(text: str, warn: Warn, doubt: Warn) -> list[str]:
    joined = _QUOTED.sub(lambda found: "" if found[0] in ("\\\n", "\\\r\n") else found[0], text)
    bare = _QUOTED.sub(lambda found: "_" * len(found[0]), joined)
    if operator := _OPERATOR.search(bare):
        remedy = f"{_USE_SHELL}, or put it in quotes if it is an argument"
        raise Misread(f'"{operator[0]}" needs a shell, and the command runs without one; {remedy}')
    try:
        words = shlex.split(joined)
    except ValueError as exc:
        raise Misread(f"cannot be split into arguments: {exc}; give a list of texts") from None
    _check_lines([joined[slice(*each.span())] for each in re.finditer(r"(?m)^.*\S.*$", bare)], warn, doubt)
    if found := _EXPANSION.search(bare.lstrip().removeprefix("~")):
        is_public = any(found[0] in without_values(word) for word in words)
        shown = found[0] if is_public else found[0][0]
        warn(f'"{shown}" is passed as it is, because no shell runs; {_USE_SHELL}, or put it in single quotes')
    return words


def _check_lines(lines: Sequence[str], warn: Warn, doubt: Warn) -> None:
    """Report several commands, of which only the first would run. Lines that continue one command may stay."""
    doubtful = [each for each in lines[1:] if not each.lstrip().startswith("-")]
    beside = [shlex.split(each)[0] for each in doubtful if _indent(each) <= _indent(lines[0])]
    remedy = "for several commands, write sh -c 'FIRST && SECOND'; for one, end each line but the last with \\"
    if beside and all(each in _OF_SHELL or shutil.which(os.path.expanduser(each)) for each in beside):  # noqa: PTH111
        doubt(f'the line with "{beside[0]}" needs a shell, and the command runs without one; {remedy}')
    elif doubtful:
        warn(f"all lines count as one command; {remedy}")


def _indent(line: str) -> int:
    return len(line) - len(line.lstrip())


def _listed(words: Sequence[str], warn: Warn) -> Sequence[str]:
    """Only warn of an operator: a program such as ssh passes it on to a shell."""
    expected = () if _OF_FIND.isdisjoint(words) else (";",)
    if found := [each for each in words[1:] if _OPERATOR_ITEM.fullmatch(each) and each not in expected]:
        remedy = 'if it is no argument, write ["sh", "-c", "COMMAND"]'
        warn(f'"{found[0]}" is passed to {without_values(words[0])} as an argument, because no shell runs; {remedy}')
    return words


def _not_executable(program: str) -> str:
    """Return why ``shutil.which`` does not find a program, with the remedy."""
    places = [Path(program)] if "/" in program else [Path(each, program) for each in os.get_exec_path()]
    for each in places:
        try:
            mode = each.stat().st_mode
        except OSError as exc:
            if exc.errno == errno.EACCES and "/" in program:
                return f"the user of the agent may not enter a directory above {program}; check its permissions"
            continue
        if is_dir(each):
            return f"{each} is a directory; give the path of a program"
        if not mode & 0o111:
            return f"{each} is not executable; run chmod +x {last_argument(each)}"
        return f"the user of the agent may not execute {each}; check its owner and mode, and the mount option noexec"
    if re.search(r"\s", program):
        return f'there is no program "{without_values(program)}"; in a list, give each argument as an item of its own'
    is_here = "/" not in program and os.path.isfile(program)  # noqa: PTH113 - never raises
    hint = f", such as {Path(program).absolute()}" if is_here else ""
    return f"there is no program {program}; give its path{hint}; it is started without a shell"


def start_problem(program: str, error: int | None = None) -> str:
    """Return why a program cannot start, with the remedy; empty if no cause is known. ``error`` is that of the attempt.

    The kernel's "No such file or directory" also stands for a missing interpreter, and then misleads.
    """
    file = shutil.which(program)
    if file is None:
        return _not_executable(program) if error == errno.EACCES else ""
    try:
        with Path(file).open("rb") as source:
            line = source.readline(_FIRST_LINE_MAX)
    except OSError:
        return ""
    if line.startswith(b"#!"):
        return printable(_interpreter_problem(file, line))
    if error == errno.ENOENT:
        return f"{file} exists, but its loader does not; build it for this system"
    if error != errno.ENOEXEC:
        return ""
    if line.startswith((codecs.BOM_UTF8, codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return f"the first line of {file} begins with a byte order mark; save it as UTF-8 without one"
    if line.startswith(b"\x7fELF"):
        return f"{file} is a program for another kind of machine; build it for this system"
    return f"the first line of {file} names no interpreter; begin it with #!/bin/sh"


def _interpreter_problem(file: str, line: bytes) -> str:
    if b"\r" in line:
        return f"the first line of {file} ends with a carriage return (CRLF, as on Windows); save it with LF line ends"
    interpreter, *arguments = os.fsdecode(line[2:].partition(b"\0")[0]).split() or [""]
    needed = [interpreter if "/" in interpreter else f"./{interpreter}"]
    if interpreter.endswith("/env") and len(arguments) == 1 and not arguments[0].startswith("-"):
        needed += arguments
    missing = [each for each in needed if shutil.which(each) is None]
    problem = f'the first line of {file} names the interpreter "{"".join(missing[:1]).removeprefix("./")}"'
    return f"{problem}, which is missing or not executable; install it, or correct that line" if missing else ""
