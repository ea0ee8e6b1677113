"""Command lines that advice offers for copying, with the user's own flags."""

from __future__ import annotations

import shlex
from typing import NamedTuple

from caserver.cli.calls.api import API_FLAGS
from caserver.cli.frame.flags import DRY_RUN, Parsed
from caserver.cli.frame.own_flags import flag_words

CONTINUE = "caserver revoke -continue"


class Retry(NamedTuple):
    """The command to which advice adds a flag."""

    line: str = CONTINUE
    may_skip: bool = False  # the cluster level has -skip-away

    def adding(self, *flags: str) -> str:
        """Return an indented line to copy."""
        present = shlex.split(self.line)
        return "  " + " ".join([self.line, *(flag for flag in flags if flag not in present)])


def same_line(command: str, parsed: Parsed) -> str:
    """Return the command of a dry run for a shell, without -dry-run."""
    return _line(command, parsed, [name for name in parsed.given if name != DRY_RUN.name])


def next_line(command: str, parsed: Parsed, *kept: str) -> str:
    """Return another command for a shell. It has the user's flags that reach the servers, and the ``kept`` ones."""
    wanted = {*kept, *(flag.name for flag in API_FLAGS)}
    return _line(command, parsed, [name for name in parsed.given if name in wanted])


def _line(command: str, parsed: Parsed, names: list[str]) -> str:
    return " ".join([command, *flag_words(parsed.given, names)])
