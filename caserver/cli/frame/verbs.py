"""The dispatcher's lookup: finds the command of a spelling in ``caserver.commands``, and loads only its module."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from importlib import import_module

from caserver.cli.frame.flags import Command
from caserver.cli.frame.stray_arguments import are_harmless
from caserver.commands import ROWS

ROW_OF = {spelling: row for row in ROWS for spelling in (row.name, row.released) if spelling}
_WORDS_MAX = max(each.count(" ") for each in ROW_OF) + 1
# A noun that lists also takes the verb that people type out of habit: `caserver hosts list`.
_LISTING = ("list", "ls", "show", "status")


class _Verbs(Mapping[str, Command]):
    """All commands by each of their spellings."""

    def __getitem__(self, spelling: str) -> Command:
        row = ROW_OF[spelling]
        commands = _commands_in(row.module)
        if spelling != row.released:
            return commands[row.name]
        if row.frozen:
            commands |= _commands_in(f"released.{row.frozen}")
        command = replace(commands[row.name], may_ignore=partial(are_harmless, spelling))
        return command if spelling == row.name else command.spelled(spelling)

    def __iter__(self) -> Iterator[str]:
        return iter(ROW_OF)

    def __len__(self) -> int:
        return len(ROW_OF)


def _commands_in(module: str) -> dict[str, Command]:
    return {command.words: command for command in import_module(f"caserver.cli.{module}").COMMANDS}


VERBS: Mapping[str, Command] = _Verbs()


def subcommands(words: str) -> list[str]:
    """Return the spellings that continue ``words``, sorted."""
    return sorted(each for each in ROW_OF if each.startswith(f"{words} "))


def find(words: Sequence[str]) -> tuple[str, Sequence[str]]:
    """Return the longest spelling that ``words`` begin with, and its arguments. The spelling is empty if there is none."""
    for count in range(min(len(words), _WORDS_MAX), 0, -1):
        spelling, rest = " ".join(words[:count]), words[count:]
        if spelling in ROW_OF and spelling.count(" ") == count - 1:
            is_noun = ROW_OF[spelling].is_listing and spelling == ROW_OF[spelling].name
            return spelling, rest[1:] if is_noun and rest and rest[0] in _LISTING else rest
    return "", words
