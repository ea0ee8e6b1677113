"""Secrets that are never printed, and ``Fields``, which reads mappings written by people.

``Fields`` collects all faults of a mapping instead of stopping at the first. Like Consul it accepts several spellings of
a key (``LeafCertTTL``, ``leaf_cert_ttl``) and weak types (``"50"`` is a number, a plain number as a duration counts
nanoseconds).
"""

from __future__ import annotations

import math
import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass

from caserver.errors import InvalidConfig

HOLDER_NAME = re.compile(r"[A-Za-z0-9][-A-Za-z0-9._/]{0,252}")  # that a client gives itself
HOLDER_NAME_RULE = "up to 253 letters, digits and the characters -._/"


class Secret:
    """A secret text; ``repr``, ``str`` and formatting show ``<redacted>``."""

    __slots__ = ("_value",)

    def __init__(self, value: str) -> None:
        self._value = value

    def reveal(self) -> str:
        """Return the text itself, to use it in cryptography or send it to its recipient."""
        return self._value

    def __repr__(self) -> str:
        return REDACTED

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Secret) and other._value == self._value

    def __hash__(self) -> int:
        return hash(self._value)


REDACTED = "<redacted>"
ROOT_ID_SHOWN = 11  # characters of a root ID that people see and may give: four bytes tell roots apart


@dataclass(frozen=True, slots=True)
class Fault:
    """One error in an input: the field, the problem (never with a secret) and the remedy.

    ``heading`` is Consul's text for this error, if there is one. It becomes the first line of the answer.
    """

    field: str
    problem: str
    remedy: str = ""
    heading: str = ""
    origin: str = ""  # of the value, such as a file

    def __str__(self) -> str:
        start = f"{self.origin}: " if self.origin else ""
        return f"{start}{self.field}: {self.problem}" + (f"; {self.remedy}" if self.remedy else "")


class FaultyConfig(InvalidConfig):
    """An invalid configuration, with its faults as values."""

    def __init__(self, faults: Sequence[Fault]) -> None:
        super().__init__(fault_text(faults))
        self.faults = faults


def fault_text(faults: Sequence[Fault]) -> str:
    """Return the heading of the first fault, then one line for each fault."""
    lines = [str(fault) for fault in faults]
    if faults and faults[0].heading:
        lines.insert(0, faults[0].heading)
    return "\n".join(lines)


def fold(key: str) -> str:
    """Return a form that all spellings of a key share: ``LeafCertTTL`` and ``leaf_cert_ttl`` give ``leafcertttl``."""
    return key.replace("_", "").replace("-", "").lower()


_NEAR_MAX = 100  # characters; no known key is longer


def nearest(key: str, known: Collection[str]) -> str | None:
    """Return the known key that ``key`` resembles, or None."""
    import difflib  # noqa: PLC0415 - only errors need it

    by_fold = {fold(each): each for each in known}
    found = difflib.get_close_matches(fold(key[:_NEAR_MAX]), sorted(by_fold), n=1, cutoff=0.6)
    return by_fold[found[0]] if found else None


NANOSECONDS = {
    "ns": 1,
    "us": 10**3,
    "µs": 10**3,  # U+00B5, micro sign
    "μs": 10**3,  # U+03BC, Greek mu
    "ms": 10**6,
    "s": 10**9,
    "m": 60 * 10**9,
    "h": 3600 * 10**9,
    "d": 24 * 3600 * 10**9,
    "y": 365 * 24 * 3600 * 10**9,
}
DURATION_REMEDY = "use a duration, such as 90s, 1h30m or 7d"
_NOT_IN_GO = frozenset("dy ")
_BETWEEN_PARTS = re.compile(r"(?<=[a-z]) (?=[0-9])")
_DURATION_MAX = 2**63 - 1  # nanoseconds; Go's time.Duration is an int64
_DURATION_CHARS = 100  # the longest useful duration has 30
_UNKNOWN_MAX = 30  # reported unknown keys of one mapping; each suggestion takes 0.2 ms
_DURATION_PART = re.compile(r"(?P<whole>[0-9]*)(?P<point>\.(?P<fraction>[0-9]*))?(?P<unit>[^.0-9]*)")


def go_duration(text: str) -> float:
    """Return the seconds of a Go duration such as ``1h30m`` or ``-1.5s``; ValueError with Go's own message.

    It also reads what our commands print: ``2d 23h``, ``10y``. Pass such a text on only as its ``go_spelling``.
    """
    if len(text) > _DURATION_CHARS:
        raise ValueError(f'time: invalid duration "{text}"')
    body = _BETWEEN_PARTS.sub("", text[1:] if text[:1] in ("-", "+") else text)
    if body == "0":
        return 0.0
    if not body:
        raise ValueError(f'time: invalid duration "{text}"')
    total, at = 0, 0
    while at < len(body):
        part = _DURATION_PART.match(body, at)
        if part is None or not (part["whole"] or part["fraction"]):
            raise ValueError(f'time: invalid duration "{text}"')
        total += _nanoseconds(part, text)
        at = part.end()
        if total > _DURATION_MAX:
            raise ValueError(f'time: invalid duration "{text}"')
    return (-total if text.startswith("-") else total) / 10**9


def _nanoseconds(part: re.Match[str], text: str) -> int:
    if not part["unit"]:
        raise ValueError(f'time: missing unit in duration "{text}"')
    if part["unit"] not in NANOSECONDS:
        raise ValueError(f'time: unknown unit "{part["unit"]}" in duration "{text}"')
    scale = NANOSECONDS[part["unit"]]
    whole = part["whole"].lstrip("0")
    if len(whole) > len(str(_DURATION_MAX)):
        raise ValueError(f'time: invalid duration "{text}"')
    fraction = (part["fraction"] or "")[:18]  # further digits are less than a nanosecond
    below = int(fraction or "0") * scale // int("1" + "0" * len(fraction))
    return int(whole or "0") * scale + below


def format_go_duration(seconds: float) -> str:
    """Return a duration as Go prints it: ``72h0m0s``, ``1m30.5s``."""
    sign = "-" if seconds < 0 else ""
    nanoseconds = round(abs(seconds) * 10**9)
    whole, fraction = divmod(nanoseconds, 10**9)
    hours, rest = divmod(whole, 3600)
    minutes, rest = divmod(rest, 60)
    last = f"{rest}" + (f".{fraction:09d}".rstrip("0") if fraction else "") + "s"
    if hours:
        return f"{sign}{hours}h{minutes}m{last}"
    return f"{sign}{minutes}m{last}" if minutes else sign + last


def short_duration(seconds: float) -> str:
    """Return a duration without its zeros: ``72h`` for ``72h0m0s``."""
    text = format_go_duration(seconds)
    text = text.removesuffix("0s") if text.endswith("m0s") else text
    return text.removesuffix("0m") if text.endswith("h0m") else text


def go_spelling(text: str) -> str:
    """Return a duration as Go and former releases read it: ``24h`` for ``1d``. Any other text stays as it is."""
    if _NOT_IN_GO.isdisjoint(text):
        return text
    try:
        return format_go_duration(go_duration(text)).replace("h0m0s", "h")
    except ValueError:
        return text


def with_go_durations(config: Mapping[str, object]) -> dict[str, object]:
    """Return a CA configuration with the ``go_spelling`` of its durations."""
    return {
        key: go_spelling(value) if isinstance(value, str) and fold(key).endswith(("ttl", "period")) else value
        for key, value in config.items()
    }


def go_type(value: object) -> str:
    """Return the Go type of a decoded JSON value."""
    match value:
        case None:
            return "<nil>"
        case bool():
            return "bool"
        case int() | float():
            return "float64"
        case str():
            return "string"
        case Mapping():
            return "map[string]interface {}"
        case _:
            return "[]interface {}"


def _finite(value: float) -> bool:
    """Return whether ``value`` fits a float; an int may have any size."""
    try:
        return math.isfinite(value)
    except OverflowError:
        return False


class Fields:
    """Reads the keys of one mapping and collects faults.

    Read every known key, then call ``finish`` to report the unknown ones. Missing, null and wrong values give the
    default. Faults name a key as it was spelled in the mapping.
    """

    def __init__(self, given: Mapping[str, object], *, where: str = "", exact: bool = False) -> None:
        """``where`` is the prefix of keys in faults. ``exact`` accepts only one spelling of each key."""
        self._where = where
        self._fold = str if exact else fold
        self._given: dict[str, tuple[str, object]] = {}
        self._read: dict[str, str] = {}
        self.faults: list[Fault] = []
        for key, value in given.items():
            folded = self._fold(key)
            if folded in self._given:
                first = self._given[folded][0]
                self.fault(key, f'is the same key as "{first}"', "keep one of them", name=key)
            else:
                self._given[folded] = (key, value)

    def raw(self, key: str) -> object:
        """Return the value as it is in the mapping, or None."""
        folded = self._fold(key)
        self._read[folded] = key
        return self._given.get(folded, (key, None))[1]

    def spelling(self, key: str) -> str | None:
        """Return the spelling of ``key`` in the mapping, or None if it is missing."""
        found = self._given.get(self._fold(key))
        return None if found is None else found[0]

    def has(self, key: str) -> bool:
        """Return whether the key is present and not null."""
        return self.raw(key) is not None

    def fault(self, key: str, problem: str, remedy: str = "", *, heading: str = "", name: str | None = None) -> None:
        """Add a fault of ``key``."""
        shown = name or self.spelling(key) or key
        self.faults.append(Fault(f"{self._where}.{shown}" if self._where else shown, problem, remedy, heading))

    def text(
        self, key: str, default: str | None = None, *, one_of: Collection[str] = (), for_list: str = ""
    ) -> str | None:
        """Return a string; ``one_of`` lists the allowed values. ``for_list`` is the remedy if a list stands in its place."""
        value = self.raw(key)
        if value is None:
            return default
        if not isinstance(value, str):
            remedy = for_list if isinstance(value, list) else ""
            self._wrong_type(key, "string", value, remedy or f'write it in quotes, {self.spelling(key)} = "..."')
            return default
        if one_of and value not in one_of:
            self.fault(key, f'"{value}" is not supported', "use " + " or ".join(f'"{each}"' for each in one_of))
            return default
        return value

    def secret(self, key: str) -> Secret | None:
        """Return a string that never appears in messages."""
        value = self.raw(key)
        if value is None:
            return None
        if not isinstance(value, str):
            self._wrong_type(key, "string", value, "write it in quotes")
            return None
        return Secret(value)

    def flag(self, key: str, *, default: bool = False) -> bool:
        """Return a boolean; the strings ``true`` and ``false`` count too, for environment variables."""
        value = self.raw(key)
        if value is None:
            return default
        if isinstance(value, bool):
            return value
        if isinstance(value, str) and value.lower() in ("true", "false"):
            return value.lower() == "true"
        self._wrong_type(key, "bool", value, "use true or false")
        return default

    def integer(self, key: str, default: int, *, low: int | None = None, high: int | None = None) -> int:
        """Return a whole number from ``low`` to ``high``, also if it is written as a string."""
        value = self._number(key, "int")
        if value is None:
            return default
        if not float(value).is_integer():
            self.fault(key, f"{value} is not a whole number", "leave the fraction out")
            return default
        return int(value) if self._within(key, value, low, high) else default

    def number(self, key: str, default: float, *, low: float | None = None, high: float | None = None) -> float:
        """Return a number from ``low`` to ``high``, also if it is written as a string."""
        value = self._number(key, "float")
        if value is None or not self._within(key, value, low, high):
            return default
        return float(value)

    def duration(self, key: str, default: float, *, low: float | None = None, high: float | None = None) -> float:
        """Return the seconds of a Go duration or of a number of nanoseconds; ``low`` and ``high`` are seconds."""
        value = self.raw(key)
        match value:
            case None:
                return default
            case str():
                seconds = self._parsed_duration(key, value)
            case int() | float() if _finite(value) and abs(value) <= _DURATION_MAX:
                seconds = value / 10**9
            case _:
                self._wrong_type(key, "time.Duration", value, 'use a duration such as "72h"')
                return default
        if seconds is None or not self._duration_within(key, seconds, low, high):
            return default
        return seconds

    def texts(self, key: str) -> tuple[str, ...]:
        """Return a list of strings; a single string counts as a list of one."""
        value = self.raw(key)
        if value is None:
            return ()
        items = [value] if isinstance(value, str) else value
        if not isinstance(items, list | tuple) or not all(isinstance(item, str) for item in items):
            self._wrong_type(key, "[]string", value, "give a list of strings")
            return ()
        return tuple(str(item) for item in items)

    def mapping(self, key: str) -> Mapping[str, object]:
        """Return a nested object, empty if it is missing."""
        value = self.raw(key)
        if value is None:
            return {}
        if not isinstance(value, Mapping):
            self._wrong_type(key, "map", value, "give an object { ... }")
            return {}
        return value

    def inner(self, key: str) -> Fields:
        """Return a reader of a nested object that adds its faults here."""
        shown = self.spelling(key) or key
        reader = Fields(self.mapping(key), where=f"{self._where}.{shown}" if self._where else shown)
        self.faults.extend(reader.faults)
        reader.faults = self.faults
        return reader

    def finish(self, *, also_known: Collection[str] = ()) -> None:
        """Add a fault for each key that was not read, with the most similar known key."""
        known = {*self._read.values(), *also_known}
        allowed = {self._fold(key) for key in known}
        unknown = [key for folded, (key, _) in self._given.items() if folded not in allowed]
        for key in unknown[:_UNKNOWN_MAX]:
            near = nearest(key, known)
            remedy = f'did you mean "{near}"?' if near else "known keys are " + ", ".join(sorted(known))
            self.fault(key, "unknown key", remedy)

    def _number(self, key: str, kind: str) -> float | None:
        value = self.raw(key)
        match value:
            case None:
                return None
            case bool():
                return int(value)
            case int() | float() if _finite(value):
                return value
            case str():
                return self._parsed_number(key, value, kind)
            case _:
                self._wrong_type(key, kind, value, "give a number")
                return None

    def _parsed_number(self, key: str, text: str, kind: str) -> float | None:
        pattern = r"[+-]?[0-9]{1,18}" if kind == "int" else r"[+-]?([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][+-]?[0-9]{1,3})?"
        if re.fullmatch(pattern, text, re.ASCII):
            value = int(text) if kind == "int" else float(text)
            if _finite(value):
                return value
        call = "strconv.ParseInt" if kind == "int" else "strconv.ParseFloat"
        problem = f"cannot parse '{key}' as {kind}: {call}: parsing \"{text}\": invalid syntax"
        self.fault(key, f'"{text}" is not a number', "give a number", heading=problem)
        return None

    def _parsed_duration(self, key: str, text: str) -> float | None:
        try:
            return go_duration(text)
        except ValueError as exc:
            heading = f"error decoding '{key}': {exc}"
            self.fault(key, str(exc), DURATION_REMEDY, heading=heading)
            return None

    def _within(self, key: str, value: float, low: float | None, high: float | None) -> bool:
        if low is not None and value < low:
            self.fault(key, f"{value} is too small", f"use at least {low}")
            return False
        if high is not None and value > high:
            self.fault(key, f"{value} is too large", f"use at most {high}")
            return False
        return True

    def _duration_within(self, key: str, seconds: float, low: float | None, high: float | None) -> bool:
        if low is not None and seconds < low:
            self.fault(key, f"{format_go_duration(seconds)} is too short", f"use at least {format_go_duration(low)}")
            return False
        if high is not None and seconds > high:
            self.fault(key, f"{format_go_duration(seconds)} is too long", f"use at most {format_go_duration(high)}")
            return False
        return True

    def _wrong_type(self, key: str, wanted: str, value: object, remedy: str) -> None:
        got = go_type(value)
        heading = f"'{key}' expected type '{wanted}', got unconvertible type '{got}'"
        self.fault(key, f"expected {wanted}, got {got}", remedy, heading=heading)
