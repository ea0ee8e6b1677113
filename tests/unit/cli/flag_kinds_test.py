from __future__ import annotations

import re

import pytest

from caserver.cli.frame.flags import Kind, Takes, UsageError, parse
from caserver.cli.frame.verbs import VERBS
from caserver.common.text.values import READ_PATHS, WRITTEN_PATHS

FLAGS = [(words, flag) for words, command in VERBS.items() for _, group in command.flags for flag in group]


def test_every_flag_with_a_value_declares_its_kind() -> None:
    with_value = [(words, flag) for words, flag in FLAGS if flag.takes is not Takes.NOTHING and not flag.choices]

    assert [f"{words} -{flag.name}" for words, flag in with_value if flag.kind is None] == []


def test_a_flag_that_shows_a_path_is_read_as_one() -> None:
    shown = [(words, flag) for words, flag in FLAGS if flag.placeholder in ("path", "file")]
    paths = (*READ_PATHS, *WRITTEN_PATHS, Kind.SOCKET)

    assert [f"{words} -{flag.name}" for words, flag in shown if flag.kind not in paths] == []


def test_every_command_with_arguments_declares_their_kind() -> None:
    def names_arguments(usage: str) -> bool:
        return bool(re.sub(r"\[options\]|\[?-[\w=-]+\]?|< FILE", "", usage).strip())

    assert [words for words, each in VERBS.items() if names_arguments(each.usage) and each.arguments is None] == []


def test_a_flag_that_shows_a_duration_is_read_as_one() -> None:
    sign = re.compile(r"\b(\d+[smhd]|duration|ttl|timeout|period|interval|seconds)\b")
    others = [flag for _, flag in FLAGS if flag.kind not in (None, Kind.DURATION) and flag.help != "Ignored."]
    shown = {flag.name for flag in others if sign.search(f"{flag.name} {flag.placeholder} {flag.help}")}

    assert shown == {"since"}  # it also takes a time


def test_every_duration_flag_takes_days_and_names_a_wrong_value() -> None:
    for words, flag in [(words, flag) for words, flag in FLAGS if flag.kind is Kind.DURATION]:
        assert parse([f"-{flag.name}=overridden", f"-{flag.name}=1d"], [flag]).text(flag.name) == "24h"
        assert parse([f"-{flag.name}="], [flag]).seconds(flag.name, 5) == 5
        with pytest.raises(UsageError, match=f'invalid value "1w" for -{flag.name}: use a duration'):
            VERBS[words].parse([f"-{flag.name}=1w"])
