"""Commands and their flags, in Consul's spelling (``-x=y``, ``-x y``, ``--x``), and the help texts made from them."""

from __future__ import annotations

import difflib
import sys
import textwrap
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto

from caserver.common.text.quoting import printable
from caserver.common.text.text_files import NotAPath, checked_path, content_kind

_WIDTH = 74
_ONLY_FLAGS = "[options]"
# Last words of the commands that only warn of an argument without a meaning: scripts pass one, as in `-stale true`.
_HARMLESS = {"get-config", "info", "keygen", "list", "list-peers", "members", "read", "reload", "roots", "status"}


class Takes(Enum):
    """Number of values that a flag takes."""

    VALUE = auto()
    VALUES = auto()  # the flag may be repeated
    ONE = auto()  # a second value is an error, because to ignore the first one would do harm
    NOTHING = auto()  # a switch; also accepts =true and =false


class Kind(Enum):
    """What a value is. This decides how it is read, so every flag with a value declares it."""

    TEXT = auto()  # taken as it is
    SECRET = auto()  # like TEXT, but no message repeats it
    CONTENT = auto()  # the text itself, @FILE, or - for standard input
    WORD = auto()  # a name or an ID
    NUMBER = auto()
    DURATION = auto()
    READ = auto()  # path of a file or directory to read
    WRITE = auto()  # path of a file or directory to write
    SOCKET = auto()  # path of a socket to listen at
    COMMAND = auto()  # a program with its arguments
    SERVICE = auto()
    IDENTITY = auto()  # SERVICE or SERVICE:DATACENTER,DATACENTER
    TRUST_DOMAIN = auto()
    AUDIENCE = auto()
    HOST = auto()  # a DNS name
    ADDRESS = auto()  # of a host, perhaps with port and scheme
    URL = auto()


@dataclass(frozen=True, slots=True)
class Flag:
    """One flag; ``name`` without its dash."""

    name: str
    help: str
    takes: Takes = Takes.VALUE
    placeholder: str = "value"
    choices: Sequence[str] = ()  # the only values; the first is the default
    list_of: str = ""  # the flag whose list the values join, to keep the order of both
    key: str = ""  # the dotted key of the configuration that the flag sets
    kind: Kind | None = None  # None only for a switch, and with ``choices``


DRY_RUN = Flag("dry-run", "Only show what would happen.", takes=Takes.NOTHING)


class UsageError(Exception):
    """The command line is wrong. The message is printed with the usage of the command."""


class CommandFailed(Exception):
    """The command failed. The message is printed as it is."""


@dataclass(frozen=True, slots=True)
class Parsed:
    """A parsed command line."""

    given: Mapping[str, str | list[str] | bool] = field(default_factory=dict, repr=False)  # may hold a token
    arguments: Sequence[str] = ()
    help_wanted: bool = False

    def text(self, name: str) -> str:
        """Return the value of a flag; empty if it is missing."""
        value = self.given.get(name)
        return value if isinstance(value, str) else ""

    def texts(self, name: str) -> list[str]:
        """Return the values of a repeated flag."""
        value = self.given.get(name)
        return value if isinstance(value, list) else []

    def switch(self, name: str) -> bool:
        """Return whether a switch is on."""
        return self.given.get(name) is True


@dataclass(frozen=True, slots=True)
class Command:
    """One command."""

    words: str  # "connect ca roots"
    description: str  # the first sentence says what the command does
    run: Callable[[Parsed, Mapping[str, str]], int | None]  # parsed flags, environment -> exit code; None is 0
    example: str = ""  # empty: the command without arguments
    flags: Sequence[tuple[str, Sequence[Flag]]] = ()  # titled groups
    usage: str = _ONLY_FLAGS  # arguments after the words
    arguments: Kind | None = None  # None only if the usage names none

    @property
    def summary(self) -> str:
        """The first sentence of the description, without its period."""
        return self.description.partition(". ")[0].removesuffix(".")

    def parse(self, arguments: Sequence[str]) -> Parsed:
        """Parse the words after the command; UsageError with Go's message, or for arguments that the usage does not name."""
        parsed = parse(arguments, [flag for _, group in self.flags for flag in group])
        if parsed.arguments and self.usage == _ONLY_FLAGS:  # perhaps a flag without its dash: `rotate dry-run`
            fault = f"unexpected argument {_quoted(parsed.arguments[0])}; flags begin with a dash"
            if self.words.split()[-1] not in _HARMLESS and set(parsed.arguments) != {"true"}:  # as in `-local true`
                raise UsageError(fault)
            sys.stderr.write(f"Warning: ignored the {printable(fault)}\n")
        return parsed

    def help(self) -> str:
        """Return the text of ``-h``."""
        parts = [_wrapped(self.description), f"Usage: caserver {self.words} {self.usage}".rstrip()]
        example = self.example or f"caserver {self.words}"
        parts.append(f"Example:\n\n      $ {example}")
        for title, group in self.flags:
            parts.append(title)
            parts.extend(_flag_help(flag) for flag in group)
        return "\n\n".join(parts) + "\n"


def options(*flags: Flag) -> Sequence[tuple[str, Sequence[Flag]]]:
    """Return the own flags of a command as its only group; no group without flags."""
    return [("Options", flags)] if flags else []


def parse(arguments: Sequence[str], flags: Sequence[Flag]) -> Parsed:
    """Separate flags from other arguments; after ``--`` there are no flags."""
    known = {flag.name: flag for flag in flags}
    given: dict[str, str | list[str] | bool] = {flag.name: flag.choices[0] for flag in flags if flag.choices}
    rest: list[str] = []
    waiting = list(arguments)
    while waiting:
        word = waiting.pop(0)
        if word == "--":
            rest.extend(waiting)
            break
        if not word.startswith("-") or word == "-":
            rest.append(word)
            continue
        name, equals, value = word.removeprefix("-").removeprefix("-").partition("=")
        flag = known.get(name)
        if flag is None and name in ("h", "help"):
            return Parsed(help_wanted=True)
        if flag is None:
            raise UsageError(_unknown(word, name, known))
        if flag.takes is Takes.NOTHING:
            given[name] = _boolean(name, value) if equals else True
            continue
        if not equals:
            if not waiting:
                raise UsageError(f"flag needs an argument: -{name}")
            value = waiting.pop(0)
        _add(given, flag, value)
    return Parsed(given, rest)


def _add(given: dict[str, str | list[str] | bool], flag: Flag, value: str) -> None:
    _check_path(flag, value)
    if flag.takes is Takes.ONE and flag.name in given:
        raise UsageError(f"-{flag.name} may be given only once")
    if flag.choices and value not in flag.choices:
        raise UsageError(f'invalid value "{value}" for -{flag.name}: use {" or ".join(flag.choices)}')
    if flag.takes is not Takes.VALUES:
        given[flag.name] = value
        return
    values = given.setdefault(flag.list_of or flag.name, [])
    if isinstance(values, list):
        values.append(value)


def _quoted(word: str) -> str:
    """Describe an argument without repeating a secret."""
    kind = content_kind(word)
    return f"that looks like {kind}" if kind else f'"{word}"'


def _check_path(flag: Flag, value: str) -> None:
    """Refuse a secret in place of a path here, before any message or log can repeat it."""
    try:
        if flag.kind is Kind.READ:
            checked_path(value)
    except NotAPath as exc:
        raise UsageError(f"-{flag.name}: {exc.strerror}; {exc.remedy}") from None


def _unknown(word: str, name: str, known: Mapping[str, Flag]) -> str:
    if content_kind(word.partition("=")[0]):  # PEM begins with a dash
        return f"unexpected argument {_quoted(word)}; give the path of a file, not its content"
    near = difflib.get_close_matches(name, known, n=1)
    return f"flag provided but not defined: -{name}" + (f" (did you mean -{near[0]}?)" if near else "")


def _boolean(name: str, value: str) -> bool:
    # The spellings of Go's strconv.ParseBool.
    if value in ("1", "t", "T", "true", "TRUE", "True"):
        return True
    if value in ("0", "f", "F", "false", "FALSE", "False"):
        return False
    raise UsageError(f'invalid boolean value "{value}" for -{name}: parse error')


def _flag_help(flag: Flag) -> str:
    placeholder = "|".join(flag.choices) or flag.placeholder
    shown = f"  -{flag.name}" + ("" if flag.takes is Takes.NOTHING else f"=<{placeholder}>")
    text = flag.help + (" May be repeated." if flag.takes is Takes.VALUES else "")
    return f"{shown}\n{_wrapped(text, margin=' ' * 5)}"


def _wrapped(text: str, *, margin: str = "") -> str:
    return "\n\n".join(
        textwrap.fill(each, _WIDTH, initial_indent=margin, subsequent_indent=margin, break_on_hyphens=False)
        for each in text.split("\n\n")
    )
