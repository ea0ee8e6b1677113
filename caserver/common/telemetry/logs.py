"""Log output: text in Consul's layout or JSON lines, without secrets.

Loggers come from ``structlog.get_logger("connect")``; data are keyword arguments. Records of libraries that use
``logging`` have the same format. Every line, tracebacks included, is searched for secrets: ``Secret`` values, PEM private
keys and the texts given to ``configure`` are replaced. Control characters are escaped, so that no client can forge a line.
"""

from __future__ import annotations

import json
import logging
import re
import sys
import traceback
import warnings
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, TextIO

import structlog
from structlog.typing import EventDict, Processor, WrappedLogger

from caserver.common.environment import Clock
from caserver.common.text.fields import REDACTED, Secret
from caserver.common.text.quoting import printable

LEVELS: Mapping[str, int] = {
    "trace": 5,
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warn": logging.WARNING,
    "error": logging.ERROR,
}
_LABELS = {"warning": "WARN", "critical": "ERROR", "exception": "ERROR"}
_COLOURS = {"DEBUG": "\x1b[2m", "WARN": "\x1b[33m", "ERROR": "\x1b[31m"}
_RESET = "\x1b[0m"
_LABEL_WIDTH = 7  # of "[ERROR]"
# Also matches a key that is cut off before its END line.
_PRIVATE_KEY = re.compile(
    r"-----BEGIN [A-Z0-9 ]*PRIVATE KEY-----.*?(?:-----END [A-Z0-9 ]*PRIVATE KEY-----|\Z)", re.DOTALL
)
_SECRET_MIN = 8  # characters; a shorter one would redact ordinary words
_PLAIN = re.compile(r"[^\s\"=]+")


def configure(
    *,
    level: str,
    as_json: bool,
    node: str,
    clock: Clock,
    secrets: Iterable[Secret] = (),
    stream: TextIO | None = None,
) -> None:
    """Set up structlog and ``logging`` for this process.

    ``level`` is a key of ``LEVELS``. ``secrets`` are redacted in every line. ``stream`` defaults to stderr.
    """
    target = stream or sys.stderr
    hidden = tuple(each.reveal() for each in secrets if len(each.reveal()) >= _SECRET_MIN)
    render: Processor = _json_line if as_json else partial(_text_line, colours=target.isatty())

    def stamp(_: WrappedLogger, __: str, event: EventDict) -> EventDict:
        event["timestamp"] = clock.now().isoformat(timespec="milliseconds").replace("+00:00", "Z")
        event["@node"] = node
        return event

    def guard(_: WrappedLogger, __: str, event: EventDict) -> EventDict:
        return {key: _guarded(value, hidden) for key, value in event.items()}

    processors: list[Processor] = [
        structlog.contextvars.merge_contextvars,
        _add_level,
        _add_traceback,
        stamp,
        guard,
        render,
    ]
    structlog.configure(
        processors=processors,
        wrapper_class=structlog.make_filtering_bound_logger(max(LEVELS[level], logging.DEBUG)),
        logger_factory=partial(_Writer, target),
        cache_logger_on_first_use=False,  # tests and reloads configure again
    )
    _bridge_logging(LEVELS[level])


class _Writer:
    """Writes finished lines. structlog needs a method for every level."""

    def __init__(self, target: TextIO, name: str = "agent") -> None:
        """``name`` is the one given to ``get_logger``; it becomes part of every line."""
        self._target = target
        self.name = name

    def msg(self, line: str) -> None:
        """Write one line. A single ``write`` keeps the lines of two threads apart."""
        with suppress(OSError):  # a log on a full disk must not end the program
            self._target.write(line + "\n")
            self._target.flush()

    debug = info = warning = warn = error = critical = exception = fatal = log = msg


def _add_level(logger: WrappedLogger, method: str, event: EventDict) -> EventDict:
    event["level"] = _LABELS.get(method, method.upper())
    event.setdefault("logger", getattr(logger, "name", "agent"))
    return event


def _add_traceback(_: WrappedLogger, __: str, event: EventDict) -> EventDict:
    found = event.pop("exc_info", None)
    if found is True:
        found = sys.exc_info()[1]
    elif isinstance(found, tuple):
        found = found[1]
    if isinstance(found, BaseException):
        event["traceback"] = "".join(traceback.format_exception(found))
    return event


def _guarded(value: Any, hidden: tuple[str, ...]) -> Any:
    match value:
        case Secret():
            return REDACTED
        case bool() | int() | float() | None:
            return value
        case Mapping():
            return {_guarded_text(str(key), hidden): _guarded(each, hidden) for key, each in value.items()}
        case list() | tuple() | set() | frozenset():
            return [_guarded(each, hidden) for each in value]
        case bytes() | bytearray():
            return _guarded_text(value.decode("utf-8", "backslashreplace"), hidden)
        case _:
            return _guarded_text(str(value), hidden)


def _guarded_text(text: str, hidden: tuple[str, ...]) -> str:
    for secret in hidden:
        text = text.replace(secret, REDACTED)
    return _PRIVATE_KEY.sub(REDACTED, text) if "PRIVATE KEY-----" in text else text


def _json_line(_: WrappedLogger, __: str, event: EventDict) -> str:
    """Render a line with the keys of Consul's log_json, then the data."""
    named = {
        "@level": event.pop("level").lower(),
        "@message": event.pop("event"),
        "@module": event.pop("logger"),
        "@timestamp": event.pop("timestamp"),
        "@node": event.pop("@node"),
    }
    return printable(json.dumps({**named, **event}, ensure_ascii=False, default=str))


def _text_line(_: WrappedLogger, __: str, event: EventDict, *, colours: bool) -> str:
    label, message = event.pop("level"), event.pop("event")
    stamp, logger, trace = event.pop("timestamp"), event.pop("logger"), event.pop("traceback", "")
    event.pop("@node")  # only JSON lines are collected from several servers
    data = " ".join(f"{key}={_shown(value)}" for key, value in event.items())
    tag = f"[{label}]".ljust(_LABEL_WIDTH)
    if colours and label in _COLOURS:
        tag = f"{_COLOURS[label]}{tag}{_RESET}"
    line = f"{stamp} {tag} {logger}: {printable(message)}" + (f": {printable(data)}" if data else "")
    return "\n  ".join([line, *map(printable, trace.splitlines())])


def _shown(value: Any) -> str:
    if isinstance(value, list):
        return f"[{', '.join(map(_shown, value))}]"
    text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False, default=str)
    return text if _PLAIN.fullmatch(text) else json.dumps(text, ensure_ascii=False)


class _Bridge(logging.Handler):
    """Passes records of ``logging`` to structlog, with the name of their logger."""

    def emit(self, record: logging.LogRecord) -> None:
        """Pass one record on."""
        logger = structlog.get_logger(record.name)
        level = min(
            max(record.levelno // 10 * 10, logging.DEBUG), logging.CRITICAL
        )  # structlog knows only the named levels
        logger.log(level, record.getMessage(), exc_info=record.exc_info)


def _bridge_logging(level: int) -> None:
    root = logging.getLogger()
    root.handlers = [_Bridge()]
    root.setLevel(level)
    if not sys.warnoptions:  # Python's warnings are for developers, who can ask for them with -W, and are not JSON
        warnings.simplefilter("ignore")
    # What libraries log as INFO is DEBUG here.
    for name in ("aiohttp", "asyncio", "pysyncobj"):
        logging.getLogger(name).setLevel(logging.DEBUG if level <= logging.DEBUG else logging.WARNING)
