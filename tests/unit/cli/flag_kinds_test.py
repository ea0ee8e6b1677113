from __future__ import annotations

import re

from caserver.cli import VERBS
from caserver.cli.flags import Kind, Takes

FLAGS = [(words, flag) for words, command in VERBS.items() for _, group in command.flags for flag in group]


def test_every_flag_with_a_value_declares_its_kind() -> None:
    with_value = [(words, flag) for words, flag in FLAGS if flag.takes is not Takes.NOTHING and not flag.choices]

    assert [f"{words} -{flag.name}" for words, flag in with_value if flag.kind is None] == []


def test_a_flag_that_shows_a_path_is_read_as_one() -> None:
    shown = [(words, flag) for words, flag in FLAGS if flag.placeholder in ("path", "file")]
    paths = (Kind.READ, Kind.WRITE, Kind.SOCKET)

    assert [f"{words} -{flag.name}" for words, flag in shown if flag.kind not in paths] == []


def test_every_command_with_arguments_declares_their_kind() -> None:
    def names_arguments(usage: str) -> bool:
        return bool(re.sub(r"\[options\]|\[?-[\w=-]+\]?|< FILE", "", usage).strip())

    assert [words for words, each in VERBS.items() if names_arguments(each.usage) and each.arguments is None] == []
