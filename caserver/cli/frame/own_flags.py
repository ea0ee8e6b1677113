"""The flags with which the user has reached the servers. An advised command needs them, or it would call another cluster."""

from __future__ import annotations

import shlex
from collections.abc import Container, Iterable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING

from caserver.common.text.quoting import printable, without_password
from caserver.errors import COMMANDS

if TYPE_CHECKING:
    from caserver.common.answers.ca import Coded

Given = Mapping[str, str | list[str] | bool]  # the values of flags, by name

_GIVEN = ContextVar[tuple[str, ...]]("own flags", default=())


@contextmanager
def advising_with(given: Given, names: Container[str]) -> Iterator[None]:
    """Let ``with_own_flags`` use the given flags that have one of these ``names``."""
    token = _GIVEN.set(tuple(flag_words(given, (name for name in given if name in names))))
    try:
        yield
    finally:
        _GIVEN.reset(token)


def with_own_flags(line: str) -> str:
    """Return a command that calls the servers, with the flags by which the present command has reached them."""
    start, dashes, rest = line.partition(" -- ")
    if "'" in start:  # the dashes may be part of a quoted name
        start, dashes, rest = line, "", ""
    return " ".join([start, *_GIVEN.get()]) + dashes + rest


def with_own_flags_in(remedy: str, commands: Iterable[str]) -> str:
    """Return a remedy whose ``commands`` have these flags. Each one stands in backticks, or ends the remedy."""
    for command in commands:
        remedy = remedy.replace(f"`{command}`", f"`{with_own_flags(command)}`")
        if remedy.endswith(command):
            remedy = remedy.removesuffix(command) + with_own_flags(command)
    return remedy


def complete_notes(document: object) -> None:
    """Give these flags to the commands that the steps and warnings of an answer advise. Their codes list the commands."""
    if not (_GIVEN.get() and isinstance(document, dict)):
        return
    for name, member in document.items():
        if isinstance(member, str) and (coded := document.get(f"{name}Code")):
            document[name] = _completed(member, coded)
        elif isinstance(member, list) and (codes := document.get(f"{name.removesuffix('s')}Codes")):
            document[name] = [*map(_completed, member, codes, strict=True)]
        else:
            complete_notes(member)


def _completed(text: str, coded: Coded) -> str:
    commands = coded["Values"].get(COMMANDS)
    return with_own_flags_in(text, commands) if isinstance(commands, list) else text


def flag_words(given: Given, names: Iterable[str]) -> Iterator[str]:
    """Yield these flags for a shell. Secrets are left out, because the output often ends in a log."""
    for name in names:
        value = given[name]
        if isinstance(value, bool):
            yield from [f"-{name}"] if value else []
        elif name != "token" and (name, value) != ("format", "text"):
            for text in value if isinstance(value, list) else [value]:
                yield f"-{name}={shlex.quote(printable(without_password(text) if name == 'http-addr' else text))}"
