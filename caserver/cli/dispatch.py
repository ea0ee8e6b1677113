"""Finds the command, runs it, and turns errors into messages and exit codes.

Exit codes are Consul's: 0 for success, 1 for failure or misuse, 127 for an unknown first word.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

from caserver.cli.ca.first_root import may_lack_root, why_no_token_works
from caserver.cli.calls.api import API_FLAGS, CallFailed
from caserver.cli.calls.spiffe_ids import with_names
from caserver.cli.files.standard_streams import routed_output
from caserver.cli.frame.failures import worded
from caserver.cli.frame.flags import Command, CommandFailed, Parsed, UsageError
from caserver.cli.frame.own_flags import advising_with
from caserver.cli.frame.verbs import ROW_OF, VERBS, find, subcommands
from caserver.cli.manual import overview
from caserver.cli.printers.output import complain, listed_faults, say
from caserver.cli.printers.streams import OutputFailed, flush
from caserver.cli.released.printer import FrozenPrinter, KeptNamePrinter
from caserver.cli.wording.causes import capitalized
from caserver.cli.wording.printer import Printer, printer, printing_with
from caserver.client import ClientError
from caserver.commands import System
from caserver.common.systems import WrongSystem, require
from caserver.common.text.values import WRITTEN_PATHS
from caserver.errors import InvalidConfig

EXIT_FAILED = 1
EXIT_NO_COMMAND = 127
EXIT_INTERRUPTED = 130


def run(words: Sequence[str], environ: Mapping[str, str]) -> int:
    """Run one command, and return its exit code."""
    if sys.stdout is None:  # closed, as by `>&-`; a write now fails with an ordinary error
        sys.stdout = os.fdopen(os.open(os.devnull, os.O_RDONLY), "w")
    try:
        code = _run(words, environ)
        flush()  # fails here, not when the interpreter exits
    except KeyboardInterrupt:
        return EXIT_INTERRUPTED
    except (BrokenPipeError, OutputFailed) as exc:
        if isinstance(exc, OutputFailed):  # otherwise the reader has seen enough, as with `| head`
            complain(f"Cannot write the output: {exc.strerror}")
        # Prevent a second error when the interpreter flushes.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return EXIT_FAILED
    return code


def _run(words: Sequence[str], environ: Mapping[str, str]) -> int:
    if list(words) == ["help", "commands"]:
        say(overview.all_commands())
        return 0
    spelling, arguments = ("version", ()) if words and words[0] in ("-v", "-version", "--version") else find(words)
    if spelling:
        with printing_with(_printer_for(spelling, environ)):
            return _run_command(VERBS[spelling], arguments, environ)
    group, rest = overview.group_of(words)
    if rest and rest[0] in ("-h", "-help", "--help", "help"):
        say(overview.group_help(group))
        return 0
    complain(overview.suggestion(group, "".join(rest[:1])) or overview.group_help(group))
    return EXIT_FAILED if group else EXIT_NO_COMMAND


def _printer_for(spelling: str, environ: Mapping[str, str]) -> Printer:
    row = ROW_OF[spelling]
    if spelling != row.released:
        return Printer(environ)
    return KeptNamePrinter(environ, row.name) if spelling == row.name else FrozenPrinter(environ, row.name)


def _run_command(command: Command, arguments: Sequence[str], environ: Mapping[str, str]) -> int:
    usage = _usage(command)
    if arguments and not arguments[0].startswith("-") and subcommands(command.words) and not command.arguments:
        word = arguments[0]
        complain(
            overview.suggestion(command.words, word)
            or f"caserver {command.words} takes no argument.\n{usage}\n\n{overview.subcommand_list(command.words)}"
        )
        return EXIT_FAILED
    try:
        parsed = command.parse(arguments)
    except UsageError as exc:
        complain(printer().unparsed(str(exc), usage))
        return EXIT_FAILED
    if parsed.help_wanted:
        say(overview.command_help(command.words))
        return 0
    row = ROW_OF[command.words]
    parsed = replace(parsed, token_variables=row.token_variables(command.words))
    with advising_with(parsed.given, {flag.name for flag in API_FLAGS}):
        return _run_parsed(command, parsed, environ)


def _run_parsed(command: Command, parsed: Parsed, environ: Mapping[str, str]) -> int:
    try:
        _require_system(command, parsed)
        with routed_output(command, parsed) as routed:
            return command.run(with_names(command, routed, environ), environ) or 0
    except UsageError as exc:
        complain(f"{exc}\n{_usage(command)}")
    except CommandFailed as exc:
        complain(str(exc) if command.words == ROW_OF[command.words].released else _explained(exc))
    except WrongSystem as exc:
        complain(f"{exc}.")
    except ClientError as exc:
        complain(worded(exc))
    except InvalidConfig as exc:
        complain(listed_faults("The configuration has faults:", exc))
    return EXIT_FAILED


def _usage(command: Command) -> str:
    """Return the lines that follow the message of a misuse."""
    example = [f"Example: {command.example}"] if command.example else []
    return "\n".join([command.synopsis, *example, f"Options: caserver {command.words} -h"])


def _require_system(command: Command, parsed: Parsed) -> None:
    """Refuse before the first request, so that no server creates a secret that this machine cannot store."""
    require(ROW_OF[command.words].needs, f"caserver {command.words}")
    for _, group in command.flags:
        for flag in group:
            if flag.kind in WRITTEN_PATHS and parsed.given.get(flag.name):
                require(System.UNIX, f"-{flag.name}")


def _explained(failure: CommandFailed) -> str:
    """Return the message of a failure. It must not blame a token that the server cannot know yet."""
    if isinstance(failure, CallFailed) and may_lack_root(failure):
        with suppress(ClientError):  # an answer that is not JSON
            problem, why = why_no_token_works(failure.api)
            if why:
                return "\n".join(capitalized(line) for line in (problem, *why.splitlines()))
    return str(failure)
