"""The flags with which the user has reached the servers. An advised command needs them, or it would call another cluster."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from caserver.cli.calls.api import API_FLAGS
from caserver.cli.frame.flags import Parsed
from caserver.common.text.quoting import printable, without_password

_GIVEN = ContextVar[tuple[str, ...]]("own flags", default=())


@contextmanager
def advising_with(parsed: Parsed) -> Iterator[None]:
    """Let ``with_own_flags`` use the flags of this command line."""
    names = {flag.name for flag in API_FLAGS}
    token = _GIVEN.set(tuple(flag_words(parsed, (name for name in parsed.given if name in names))))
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


def flag_words(parsed: Parsed, names: Iterable[str]) -> Iterator[str]:
    """Yield these flags for a shell. Secrets are left out, because the output often ends in a log."""
    for name in names:
        value = parsed.given[name]
        if isinstance(value, bool):
            yield from [f"-{name}"] if value else []
        elif name != "token" and (name, value) != ("format", "text"):
            for text in value if isinstance(value, list) else [value]:
                yield f"-{name}={shlex.quote(printable(without_password(text) if name == 'http-addr' else text))}"
