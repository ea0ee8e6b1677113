"""A dash in place of a file: standard output or standard input. Earlier releases took it for the name of a file."""

from __future__ import annotations

import os
import stat
import sys
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, redirect_stdout, suppress
from dataclasses import replace
from pathlib import Path

from caserver.cli.frame.flags import Command, Kind, Parsed, UsageError
from caserver.cli.printers.output import complain
from caserver.common.text.text_files import STANDARD_INPUT
from caserver.common.text.values import DASH

STANDARD_OUTPUT = "/dev/stdout"
_NAMES_OF_OUTPUT = (DASH, STANDARD_OUTPUT, "/dev/fd/1", "/proc/self/fd/1")
_FILE = f"./{DASH}"
_OUTPUTS = (Kind.OUTPUT, Kind.BINARY_OUTPUT)


@contextmanager
def routed_output(command: Command, parsed: Parsed) -> Iterator[Parsed]:
    """Replace each dash that names an output with a path; UsageError.

    If a file goes to standard output, all that the command prints goes to standard error, so that a pipe gets only the file.
    """
    flags = (flag for _, group in command.flags for flag in group if flag.kind in _OUTPUTS and parsed.text(flag.name))
    given = {flag.name: _output(flag.kind, parsed.text(flag.name), parsed) for flag in flags}
    files = [_output(command.arguments, each, parsed) for each in parsed.arguments if command.arguments in _OUTPUTS]
    is_taken = any(is_piped for _, is_piped in (*given.values(), *files))
    with redirect_stdout(sys.stderr) if is_taken else nullcontext():
        yield replace(
            parsed,
            given={**parsed.given, **{flag: name for flag, (name, _) in given.items()}},
            arguments=[name for name, _ in files] or parsed.arguments,
        )


def _output(kind: Kind | None, name: str, parsed: Parsed) -> tuple[str, bool]:
    """Return the path of an output, and whether it gets standard output to itself."""
    if kind is Kind.BINARY_OUTPUT and _is_terminal(name):
        raise UsageError(f'"{name}" is a terminal, and the output is binary; name a file, or pipe the output')
    if name not in _NAMES_OF_OUTPUT:
        return name, False
    if kind is Kind.OUTPUT and parsed.text("format") in ("json", "pem"):  # which may have a key, unfit for a log
        return _named_file(f"standard output has -format={parsed.text('format')}") if name == DASH else name, False
    if name == DASH and os.path.samestat(os.fstat(1), Path(os.devnull).stat()):
        return _named_file("standard output is discarded"), False
    if name == DASH and os.path.lexists(DASH):
        complain(f'Warning: "-" is standard output, so the file with that name is not updated; for it, write "{_FILE}"')
    return STANDARD_OUTPUT, True


def input_path(name: str) -> str:
    """Return the path of a binary input; UsageError if a dash could mean both a pipe and a file."""
    if name != DASH:
        return name
    if not os.path.lexists(DASH):
        if os.isatty(0):
            raise UsageError('"-" is a terminal, and the input is binary; name a file, or pipe the input')
        return STANDARD_INPUT
    with suppress(OSError):  # it is closed
        if not stat.S_ISCHR(os.fstat(0).st_mode):
            raise UsageError(
                f'"-" could be standard input or the file with that name; write {STANDARD_INPUT} or {_FILE}'
            )
    return _named_file("nothing is piped in")


def _named_file(reason: str) -> str:
    complain(f'Warning: "-" is the name of a file here, because {reason}; to keep that, write "{_FILE}"')
    return _FILE


def _is_terminal(name: str) -> bool:
    if name in _NAMES_OF_OUTPUT:
        return os.isatty(1)
    with suppress(OSError):  # writing reports it
        if stat.S_ISCHR(Path(name).stat().st_mode):
            with os.fdopen(os.open(name, os.O_WRONLY | os.O_NOCTTY | os.O_NONBLOCK), "wb") as device:
                return device.isatty()
    return False
