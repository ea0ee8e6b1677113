"""Commands and their flags, in Consul's spelling (``-x=y``, ``-x y``, ``--x``), and the help texts made from them."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from enum import Enum, auto

from caserver.cli.frame.failures import CommandFailed as CommandFailed  # noqa: PLC0414 - commands import it with their flags
from caserver.cli.frame.failures import Phrase
from caserver.cli.frame.failures import UsageError as UsageError  # noqa: PLC0414 - commands import it with their flags
from caserver.commands import CASERVER_FIRST
from caserver.common.text import values
from caserver.common.text.fields import DURATION_REMEDY, go_duration
from caserver.common.text.quoting import printable
from caserver.common.text.text_files import NotAPath, checked_path, content_kind
from caserver.common.text.values import Kind as Kind  # noqa: PLC0414 - commands declare it with their flags

_WIDTH = 74
_ONLY_FLAGS = ("[options]", "")  # as the usage
# Words that people type after a command out of habit. They are rarely the name of a service, a host or a file.
_VERBS = frozenset(
    [
        "add",
        "create",
        "delete",
        "disable",
        "enable",
        "get",
        "help",
        "info",
        "inspect",
        "list",
        "ls",
        "new",
        "read",
        "remove",
        "renew",
        "restore",
        "revoke",
        "rotate",
        "save",
        "show",
        "status",
        "update",
        "verify",
    ]
)
_FOR_SEVERAL: Mapping[Kind | None, str] = {
    Kind.SERVICE: "a workload agent takes several from -config-file; run any other command once for each service",
    Kind.COMMAND: "for several commands, write sh -c 'FIRST && SECOND'",
}


class Takes(Enum):
    """Number of values that a flag takes."""

    VALUE = auto()  # of two values the last one counts, with a warning
    VALUES = auto()  # the flag may be repeated
    ONE = auto()  # a second value is an error, because to ignore the first one would do harm
    NOTHING = auto()  # a switch; also accepts =true and =false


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
    needs_short_name: bool = False  # the long spelling of the command lacks this flag


DRY_RUN = Flag("dry-run", "Only show what would happen.", takes=Takes.NOTHING)


@dataclass(frozen=True, slots=True)
class Parsed:
    """A parsed command line. Its values were read according to their kinds."""

    given: Mapping[str, str | list[str] | bool] = field(default_factory=dict, repr=False)  # may hold a token
    arguments: Sequence[str] = ()
    help_wanted: bool = False
    warnings: Sequence[str] = ()
    overridden: Sequence[Flag] = ()  # flags of which a later value has replaced an earlier one
    token_variables: Sequence[str] = CASERVER_FIRST  # from the row of the command

    def text(self, name: str) -> str:
        """Return the value of a flag; empty if it is missing."""
        value = self.given.get(name)
        return value if isinstance(value, str) else ""

    def texts(self, name: str) -> list[str]:
        """Return the values of a repeated flag."""
        value = self.given.get(name)
        return value if isinstance(value, list) else []

    def seconds(self, name: str, default: float = 0.0) -> float:
        """Return the value of a duration flag, or ``default`` if it is missing or empty; UsageError."""
        text = self.text(name)
        try:
            return go_duration(text) if text else default
        except ValueError:
            raise UsageError(f"invalid value {_quoted(text)} for -{name}: {DURATION_REMEDY}") from None

    def switch(self, name: str) -> bool:
        """Return whether a switch is on."""
        return self.given.get(name) is True


@dataclass(frozen=True, slots=True)
class Subject:
    """The object of a command, which its short name takes as the only argument. The released spelling lacks this."""

    placeholder: str  # HOST
    help: str  # continues "HOST is"
    flags: Sequence[str] = ()  # the flags that can replace the argument; the first one gets its value
    is_optional: bool = False
    length_min: int = 1  # for the beginning of an ID: a word such as "db" must not select the ID db31...
    see: str = ""  # where to go after a slip such as `caserver cert list`; empty if the command ends with a verb

    def taken(self, parsed: Parsed, *, is_literal: bool) -> Parsed:
        """Check the argument, and move it to its flag; ``is_literal`` if the command line has ``--``."""
        name, rivals = self.placeholder, [each for each in self.flags if parsed.given.get(each)]
        if not parsed.arguments:
            if not (rivals or self.is_optional):
                raise UsageError(f"{name} is missing: give {self.help}")
            return parsed
        word, *more = parsed.arguments
        if self.see and word in _VERBS and not is_literal:
            raise UsageError(
                f'"{word}" is not a subcommand. {self.see}\nIf {name} is really "{word}", write: -- {word}'
            )
        if more:
            raise UsageError(
                f"unexpected argument {_quoted(more[0])}; give only one {name}, and a dash before each flag"
            )
        if not word:  # perhaps an empty variable of a script
            raise UsageError(f"{name} is empty: give {self.help}")
        if len(word) < self.length_min:
            raise UsageError(f'{name} is too short: "{word}"; give {self.help}')
        if rivals:
            raise UsageError(f"give either {name} or -{rivals[0]}")
        return replace(parsed, given={**parsed.given, self.flags[0]: word}, arguments=()) if self.flags else parsed


@dataclass(frozen=True, slots=True)
class Command:
    """One command."""

    words: str  # its name in ``caserver.commands``
    description: str  # the first sentence says what the command does
    run: Callable[[Parsed, Mapping[str, str]], int | None]  # parsed flags, environment -> exit code; None is 0
    example: str = ""  # empty: the command without arguments
    flags: Sequence[tuple[str, Sequence[Flag]]] = ()  # titled groups
    usage: str = "[options]"  # arguments after the words
    arguments: Kind | None = None  # None only if the usage names none
    keeps_running: Callable[[Parsed], bool] = lambda _: False  # whether it runs as a daemon
    subject: Subject | None = None  # if it has flags, the example has it right after the words
    may_ignore: Callable[[Sequence[str]], bool] = lambda _: False  # whether these stray arguments cause only a warning

    @property
    def synopsis(self) -> str:
        """The line of the help that shows the words and arguments."""
        usage = self.usage
        if subject := self.subject:
            usage = f"[{subject.placeholder}] [options]" if subject.is_optional else f"{subject.placeholder} [options]"
        return f"Usage: caserver {self.words} {usage}".rstrip()

    @property
    def summary(self) -> str:
        """The first sentence of the description, without its period."""
        return self.description.partition("\n")[0].partition(". ")[0].removesuffix(".")

    def spelled(self, released: str) -> Command:
        """Return the same command under its released spelling."""
        example = self.example.replace(f"caserver {self.words}", f"caserver {released}", 1)
        if self.subject and self.subject.flags:
            example = re.sub(rf"(?<=caserver {released} )(?=\w)", f"-{self.subject.flags[0]}=", example)
        flags = [(title, [each for each in group if not each.needs_short_name]) for title, group in self.flags]
        return replace(self, words=released, example=example, flags=[each for each in flags if each[1]], subject=None)

    def parse(self, arguments: Sequence[str]) -> Parsed:
        """Parse and read the words after the command, and print warnings; UsageError."""
        flags = [flag for _, group in self.flags for flag in group]
        parsed = parse(arguments, flags)
        _check_durations(parsed, flags)
        warnings = [*parsed.warnings, *(self._overridden(each, parsed) for each in parsed.overridden)]
        if (
            parsed.arguments and not self.subject and self.usage in _ONLY_FLAGS
        ):  # perhaps a flag without its dash: `rotate dry-run`
            fault = f"unexpected argument {_quoted(parsed.arguments[0])}; flags begin with a dash"
            if not self.may_ignore(parsed.arguments):
                raise UsageError(fault)
            warnings.append(f"ignored the {fault}")
        with _reading("argument", warnings) as warn:
            kind = self.arguments or (Kind.WORD if self.subject else None)
            parsed = replace(parsed, arguments=[values.read(kind, each, warn) for each in parsed.arguments])
        if self.subject and not parsed.help_wanted:
            parsed = self.subject.taken(parsed, is_literal="--" in arguments)
        for each in dict.fromkeys(warnings):
            sys.stderr.write(f"Warning: {printable(each)}\n")
        return parsed

    def _overridden(self, flag: Flag, parsed: Parsed) -> str:
        """Return the warning for a flag with two values: wrapper scripts override their defaults in this way.

        UsageError if the flag names the object of the command, because exit code 0 would then claim both. A daemon claims
        nothing, and to refuse its start after an upgrade would let certificates expire.
        """
        is_deleted = self.words.endswith(" delete") and flag.kind is Kind.WORD and flag.name != "datacenter"
        remedy = _FOR_SEVERAL.get(flag.kind, "run the command once for each" if is_deleted else "")
        if remedy and parsed.text(flag.name) and not self.keeps_running(parsed):
            raise UsageError(f"-{flag.name} may be given only once; {remedy}")
        return f"-{flag.name} is given more than once, and only the last value counts" + (remedy and f"; {remedy}")

    def help(self, related: str = "") -> str:
        """Return the text of ``-h``; ``related`` names other commands."""
        parts = [_wrapped(self.description), self.synopsis]
        parts += [_wrapped(f"{self.subject.placeholder} is {self.subject.help}.")] if self.subject else []
        example = self.example or f"caserver {self.words}"
        parts.append(f"Example:\n\n      $ {example}")
        parts += [related.rstrip()] if related else []
        for title, group in self.flags:
            parts.append(title)
            parts.extend(_flag_help(flag) for flag in group)
        return "\n\n".join(parts) + "\n"


def options(*flags: Flag) -> Sequence[tuple[str, Sequence[Flag]]]:
    """Return the own flags of a command as its only group; no group without flags."""
    return [("Options", flags)] if flags else []


@dataclass(slots=True)
class _Found:
    given: dict[str, str | list[str] | bool] = field(default_factory=dict, repr=False)
    warnings: list[str] = field(default_factory=list)
    overridden: list[Flag] = field(default_factory=list)


def parse(arguments: Sequence[str], flags: Sequence[Flag]) -> Parsed:
    """Separate flags from other arguments; after ``--`` there are no flags."""
    known = {flag.name: flag for flag in flags}
    found = _Found()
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
            found.given[name] = _boolean(name, value) if equals else True
            continue
        if not equals:
            if not waiting:
                raise UsageError(Phrase("The flag -{flag} needs a value", flag=name))
            value = waiting.pop(0)
        _add(found, flag, value)
    defaults = {flag.name: flag.choices[0] for flag in flags if flag.choices}
    return Parsed({**defaults, **found.given}, rest, warnings=found.warnings, overridden=found.overridden)


def _check_durations(parsed: Parsed, flags: Sequence[Flag]) -> None:
    """Refuse a wrong duration here, because a server could not name the flag."""
    for flag in flags:
        if flag.kind is Kind.DURATION:
            parsed.seconds(flag.name)


def _add(found: _Found, flag: Flag, value: str) -> None:
    _check_path(flag, value)
    if flag.takes is Takes.ONE and flag.name in found.given:
        raise UsageError(f"-{flag.name} may be given only once")
    if flag.choices and value not in flag.choices:
        raise UsageError(f'invalid value "{value}" for -{flag.name}: use {" or ".join(flag.choices)}')
    with _reading(f"-{flag.name}", found.warnings) as warn:
        if flag.takes is Takes.VALUES:
            listed = found.given.setdefault(flag.list_of or flag.name, [])
            if isinstance(listed, list):
                listed.extend(values.read_list(flag.kind, value, warn))
            return
        value = values.read(flag.kind, value, warn)
    if found.given.get(flag.name) not in (None, "", value):
        found.overridden.append(flag)
    found.given[flag.name] = value


@contextmanager
def _reading(name: str, warnings: list[str]) -> Iterator[values.Warn]:
    """Put ``name`` in front of the warnings and the error of a reader."""
    try:
        yield lambda text: warnings.append(f"{name}: {text}")
    except values.Misread as exc:
        raise UsageError(f"{name}: {exc}") from None


def _quoted(word: str) -> str:
    """Describe an argument without repeating a secret."""
    kind = content_kind(word)
    return f"that looks like {kind}" if kind else f'"{word}"'


def _check_path(flag: Flag, value: str) -> None:
    """Refuse a secret in place of a path here, before any message or log can repeat it."""
    try:
        if flag.kind in values.READ_PATHS:
            checked_path(value)
    except NotAPath as exc:
        raise UsageError(f"-{flag.name}: {exc.strerror}; {exc.remedy}") from None


def _unknown(word: str, name: str, known: Mapping[str, Flag]) -> Phrase | str:
    if content_kind(word.partition("=")[0]):  # PEM begins with a dash
        return f"unexpected argument {_quoted(word)}; give the path of a file, not its content"
    import difflib  # noqa: PLC0415 - loads slowly, and only a mistake needs it

    near = difflib.get_close_matches(name, known, n=1)
    return Phrase("Unknown flag -{flag}{hint}", flag=name, hint=f" (did you mean -{near[0]}?)" if near else "")


def _boolean(name: str, value: str) -> bool:
    # The spellings of Go's strconv.ParseBool.
    if value in ("1", "t", "T", "true", "TRUE", "True"):
        return True
    if value in ("0", "f", "F", "false", "FALSE", "False"):
        return False
    raise UsageError(Phrase('invalid value "{value}" for -{flag}: use true or false', value=value, flag=name))


def _flag_help(flag: Flag) -> str:
    placeholder = "|".join(flag.choices) or flag.placeholder
    shown = f"  -{flag.name}" + ("" if flag.takes is Takes.NOTHING else f"=<{placeholder}>")
    text = flag.help + (" May be repeated." if flag.takes is Takes.VALUES else "")
    return f"{shown}\n{_wrapped(text, margin=' ' * 5)}"


def _wrapped(text: str, *, margin: str = "") -> str:
    import textwrap  # noqa: PLC0415 - loads slowly, and only help needs it

    return "\n\n".join(
        textwrap.fill(each, _WIDTH, initial_indent=margin, subsequent_indent=margin, break_on_hyphens=False)
        for each in text.split("\n\n")
    )
