"""The flags with which the user has reached the servers. An advised command needs them, or it would call another cluster."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from caserver.cli.calls.api import API_FLAGS
from caserver.cli.frame.flags import Parsed
from caserver.cli.frame.verbs import VERBS, find
from caserver.cli.printers.output import COMPLETE_ADVICE
from caserver.common.text.quoting import printable, without_password

_GIVEN = ContextVar[tuple[str, ...]]("own flags", default=())
# The forms of a command to type. Other backticks only name a command, or mean another machine.
_ADVISED = re.compile(
    r"""(?<=:\ caserver\ ) (?<!Usage:\ caserver\ ) (?<!Example:\ caserver\ ) (?:(?!:\ caserver\ )[^`\n])+
      | (?<=[Rr]un\ `caserver\ ) [^`\n]+ (?=`(?!\ on\ ))
      | (?<=`caserver\ )         [^`\n]+ (?=`\ (?:lists|shows|names|explains)\ )""",
    re.VERBOSE,
)
_NAME = re.compile(r"[a-z][a-z-]*(?: [a-z][a-z-]*)*")
_FOR_EACH_SERVER = ("reload",)


@contextmanager
def advising_with(parsed: Parsed) -> Iterator[None]:
    """Let ``with_own_flags`` and ``output.advice`` use the flags of this command line."""
    names = {flag.name for flag in API_FLAGS}
    token = _GIVEN.set(tuple(flag_words(parsed, (name for name in parsed.given if name in names))))
    former = COMPLETE_ADVICE.set(_in_sentences)
    try:
        yield
    finally:
        COMPLETE_ADVICE.reset(former)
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


def _in_sentences(text: str) -> str:
    """Add the flags to each command that a message advises. Servers send most of their advice only as a sentence."""
    return _ADVISED.sub(lambda found: _after_name(found[0]), text) if _GIVEN.get() else text


def _after_name(rest: str) -> str:
    """Add the flags to the text after "caserver". They follow the name, because prose or a redirection may follow the arguments."""
    name = _NAME.match(rest)
    spelling, _ = find(name[0].split() if name else ())
    present = {word.partition("=")[0] for word in rest.split()}
    if not spelling or spelling in _FOR_EACH_SERVER or present & {"-h", *(f"-{flag.name}" for flag in API_FLAGS)}:
        return rest
    if not any(tuple(group) == API_FLAGS for _, group in VERBS[spelling].flags):
        return rest
    return " ".join([spelling, *_GIVEN.get()]) + rest.removeprefix(spelling)


def flag_words(parsed: Parsed, names: Iterable[str]) -> Iterator[str]:
    """Yield these flags for a shell. Secrets are left out, because the output often ends in a log."""
    for name in names:
        value = parsed.given[name]
        if isinstance(value, bool):
            yield from [f"-{name}"] if value else []
        elif name != "token" and (name, value) != ("format", "text"):
            for text in value if isinstance(value, list) else [value]:
                yield f"-{name}={shlex.quote(printable(without_password(text) if name == 'http-addr' else text))}"
