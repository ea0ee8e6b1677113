"""One reader for each kind of value, so that a flag, a variable and a settings file agree on every spelling."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Mapping
from enum import Enum, auto
from pathlib import Path

from caserver.common.text import placeholders
from caserver.common.text.fields import go_spelling

Warn = Callable[[str], object]

DASH = "-"  # in place of a file
_UNIX = re.compile(r"unix:(?://|(?=/))", re.IGNORECASE)  # gRPC and SPIFFE also write unix:/path
_SCHEME = re.compile(r"[A-Za-z][A-Za-z0-9+.-]{0,15}://")
_FILE_OF_CONTENT = re.compile(r"([\w.-]+=)?@(?=~|-\Z)")
_TRUST_DOMAIN = re.compile(r"(?:spiffe://)?([a-z0-9._-]*[a-z0-9_-])\.?/?", re.IGNORECASE | re.ASCII)
_MAY_HOLD_COMMA = re.compile(r"@|://[^/]*/[^,]")  # an address with a password or a path


class Kind(Enum):
    """The kind of a value, which decides how it is read."""

    TEXT = auto()  # taken as it is
    SECRET = auto()  # like TEXT, but no message repeats it
    CONTENT = auto()  # the text itself, or @FILE; either may follow KEY=
    WORD = auto()  # a name or an ID
    NUMBER = auto()
    DURATION = auto()
    READ = auto()  # path of a file or directory to read
    WRITE = auto()  # path of a file or directory to write
    INPUT = auto()  # path of a file to read, or a dash for standard input
    OUTPUT = auto()  # path of a file to write, or a dash for standard output
    BINARY_OUTPUT = auto()  # like OUTPUT, but never a terminal
    SOCKET = auto()  # path of a socket to listen at
    COMMAND = auto()  # a program with its arguments; ``common.programs`` splits it
    SERVICE = auto()  # a name or a SPIFFE ID; only the servers know whether the ID is theirs
    IDENTITY = auto()  # SERVICE or SERVICE:DATACENTER,DATACENTER
    TRUST_DOMAIN = auto()
    AUDIENCE = auto()
    HOST = auto()  # a DNS name
    ADDRESS = auto()  # of a host, perhaps with port and scheme
    URL = auto()


class Misread(ValueError):
    """A value cannot mean what it says. The message has the remedy, and not the value, which may be a secret."""


def read(kind: Kind | None, text: str, warn: Warn) -> str:
    """Return one value in its plain spelling; Misread. To read the result again changes nothing."""
    if kind in _TAKE_BLANKS and text != text.strip():
        warn("white space at the beginning or end counts as part of the value; check quotes, and line ends (CRLF)")
    if kind in _TAKE_PLACEHOLDERS:
        placeholders.warn_of(text, warn)
    return _READERS[kind](text, warn) if kind in _READERS else text


def read_list(kind: Kind | None, text: str, warn: Warn) -> list[str]:
    """Return the values in one item of a list. Commas separate them, unless this kind of value may contain commas."""
    is_listed = kind in _LISTED or (kind is Kind.IDENTITY and (":" not in text or is_spiffe_id(text)))
    return [read(kind, each, warn) for each in (items(text) if is_listed else [text])]


def items(text: str) -> list[str]:
    """Split at commas. Empty items stay: they may be empty variables of a script, which the caller should refuse."""
    parts = re.split(r",(?=\s*\w+://)", text)
    is_whole = [_MAY_HOLD_COMMA.search(part) and not is_spiffe_id(part.strip()) for part in parts]
    split = ([part] if whole else part.split(",") for part, whole in zip(parts, is_whole, strict=True))
    return [each.strip() for found in split for each in found]


def is_spiffe_id(text: str) -> bool:
    """Return whether a text is meant as a SPIFFE ID. No name of a service has a slash."""
    return text[:8].lower() == "spiffe:/"


def path(text: str, warn: Warn = lambda _: None) -> str:
    """Return a path with ``~`` expanded, which a shell does not do after ``-flag=``; Misread for a URL.

    Earlier releases took ``~`` and ``s3:`` for directories. If they exist they stay in use, because keys or data may be there.
    """
    first, scheme = text.partition("/")[0], _SCHEME.match(text)
    if not (scheme or first.startswith("~")) or "\0" in text:
        return text
    expanded = os.path.expanduser(text)  # noqa: PTH111 - keeps a final slash, and never raises
    if not scheme and expanded == text == first:  # the name of a file, such as ~backup
        return text
    if os.path.lexists(first) and (os.path.lexists(text) or not os.path.lexists(expanded)):
        meant = "a URL" if scheme else "the home directory"
        warn(f'using {Path(first).absolute()}, which exists, and not {meant}; to keep that, write "./{first}"')
        return str(Path(text).absolute())
    if scheme:
        raise Misread(f"{scheme[0]} begins a URL; give a path on this machine")
    if expanded == text:
        raise Misread('the user after "~" is unknown, or has no home directory; write the whole path')
    return expanded


def _named_path(text: str, warn: Warn) -> str:
    if text == DASH:
        warn('"-" is a name here, not standard input or output; give a path, or write "./-" to keep that name')
    return path(text, warn)


def _read_path(text: str, warn: Warn) -> str:
    """A dash that names no file causes an error, which must stay the first line."""
    return _named_path(text, warn) if os.path.lexists(DASH) else path(text, warn)


def host_name(text: str) -> str:
    """Return a DNS name without its final dot, which matters only to a resolver."""
    return text[:-1] if re.search(r"[^.]\.\Z", text) else text


def trust_domain(text: str) -> str:
    """Return the name of a trust domain, which may be written as its SPIFFE ID. Any other text stays, to be refused."""
    found = _TRUST_DOMAIN.fullmatch(text)
    return found[1].lower() if found else text


def _socket(text: str, warn: Warn) -> str:
    scheme = _UNIX.match(text)
    if scheme and scheme.end() == len(text):
        raise Misread("the path of the socket is missing; write unix:///path")
    return _named_path(text[scheme.end() :] if scheme else text, warn)


def _address(text: str, warn: Warn) -> str:
    scheme = _UNIX.match(text)
    return f"unix://{path(text[scheme.end() :], warn)}" if scheme else text


def _content(text: str, warn: Warn) -> str:
    found = _FILE_OF_CONTENT.match(text)
    return found[0] + _named_path(text[found.end() :], warn) if found else text


def _word(text: str, _: Warn) -> str:
    if text in (".", ".."):  # it would change the path of the request
        raise Misread(f'"{text}" is not a name; check the spelling')
    return text


def _service(text: str, warn: Warn) -> str:
    if "," in text:  # Consul allows such a name
        warn("the value has a comma, but counts as the name of one service")
    return _word(text, warn)


def _audience(text: str, warn: Warn) -> str:
    if "," in text:  # as in a distinguished name; a token for the parts would be accepted by other receivers
        warn("the value has a comma, but counts as one audience; for several, repeat the flag")
    return text


READ_PATHS = (Kind.READ, Kind.INPUT)
WRITTEN_PATHS = (Kind.WRITE, Kind.OUTPUT, Kind.BINARY_OUTPUT)
_TAKE_BLANKS = (*READ_PATHS, *WRITTEN_PATHS, Kind.SOCKET, Kind.SERVICE, Kind.AUDIENCE)  # no later check refuses them
_TAKE_PLACEHOLDERS = (Kind.SERVICE, Kind.IDENTITY, Kind.AUDIENCE)  # as above
_LISTED = (Kind.WORD, Kind.SERVICE, Kind.TRUST_DOMAIN, Kind.HOST, Kind.ADDRESS)
_READERS: Mapping[Kind | None, Callable[[str, Warn], str]] = {
    Kind.CONTENT: _content,
    Kind.WORD: _word,
    Kind.DURATION: lambda text, _: go_spelling(text),
    Kind.READ: _read_path,
    Kind.WRITE: _named_path,
    Kind.INPUT: path,
    Kind.OUTPUT: path,
    Kind.BINARY_OUTPUT: path,
    Kind.SOCKET: _socket,
    Kind.SERVICE: _service,
    Kind.TRUST_DOMAIN: lambda text, warn: trust_domain(_word(text, warn)),
    Kind.AUDIENCE: _audience,
    Kind.HOST: lambda text, _: host_name(text),
    Kind.ADDRESS: _address,
}
