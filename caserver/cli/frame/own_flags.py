"""The flags with which the user has reached the servers. An advised command needs them, or it would call another cluster."""

from __future__ import annotations

import shlex
from collections.abc import Container, Iterable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar

from caserver import errors
from caserver.common.text.quoting import printable, without_password
from caserver.remedies import Remedy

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


def typable(remedy: Remedy) -> str:
    """Return the sentence of a remedy, with these flags in its commands."""
    return with_own_flags_in(str(remedy), remedy.commands)


def complete_advice(document: object) -> None:
    """Give these flags to the commands that an answer advises. A remedy lists them in ``Commands``, and a note in its code."""
    match document if _GIVEN.get() else None:
        case list(items):
            for each in items:
                complete_advice(each)
        case {"Remedy": str(remedy), "Command": str(last), "Commands": [*commands]} as found if isinstance(found, dict):
            found["Remedy"] = with_own_flags_in(remedy, map(str, commands))
            found["Command"] = last and with_own_flags(last)
        case dict(members):
            _complete_notes(members)


def _complete_notes(document: dict[str, object]) -> None:
    for name, member in document.items():
        codes = document.get(f"{name.removesuffix('s')}Codes")
        if isinstance(member, list) and isinstance(codes, list) and len(member) == len(codes):
            document[name] = [*map(_completed, member, codes, strict=True)]
        else:
            document[name] = _completed(member, document.get(f"{name}Code"))
            complete_advice(member)


def _completed(text: object, coded: object) -> object:
    """Users name the members of some answers, so only the whole shape proves a note."""
    match text, coded:
        case str(sentence), {"Code": str(), "Values": {errors.COMMANDS: [*commands]}}:
            return with_own_flags_in(sentence, map(str, commands))
    return text


def flag_words(given: Given, names: Iterable[str]) -> Iterator[str]:
    """Yield these flags for a shell. Secrets are left out, because the output often ends in a log."""
    for name in names:
        value = given[name]
        if isinstance(value, bool):
            yield from [f"-{name}"] if value else []
        elif name != "token" and (name, value) != ("format", "text"):
            for text in value if isinstance(value, list) else [value]:
                yield f"-{name}={shlex.quote(printable(without_password(text) if name == 'http-addr' else text))}"
