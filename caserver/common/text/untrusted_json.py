"""Strict JSON decoder with bounded cost, for requests and files.

Unlike Go it refuses repeated keys and text after the value, because accepting them loses data. Like Go it replaces lone
surrogates and reads numbers beyond 64 bits as floats.
"""

from __future__ import annotations

import json
import math
import re
from collections import Counter

_INTEGER_DIGITS = 20  # a longer number does not fit 64 bits
_EXACT_FLOAT = 1e21  # Go prints whole floats below this without an exponent
MAX_DEPTH = 100  # nested containers; real documents have fewer than ten levels
MAX_VALUES = 5000  # the longest policy has about 2,000
_TOO_DEEP = "exceeded max depth"
_SURROGATES = re.compile("[\ud800-\udfff]")


def decode(text: str, *, max_values: int = MAX_VALUES) -> object:
    """Return the value of a JSON document; ValueError with a message for the author."""
    # An upper bound that is cheap to compute; it also counts characters in strings.
    if sum(map(text.count, ",[{")) > max_values:
        raise ValueError(f"more than {max_values} values")
    try:
        value = _decoder.decode(text)
    except json.JSONDecodeError as exc:
        raise ValueError(f"invalid JSON: {exc}") from exc
    except RecursionError as exc:
        raise ValueError(_TOO_DEEP) from exc
    return _clean(value, MAX_DEPTH)


def _refuse(constant: str) -> object:
    raise ValueError(f"invalid JSON: {constant} is not a number")


def _unique(pairs: list[tuple[str, object]]) -> dict[str, object]:
    found = dict(pairs)
    if len(found) < len(pairs):
        ((key, _),) = Counter(key for key, _ in pairs).most_common(1)
        raise ValueError(f'key "{key}" is given twice in one object')
    return found


def _integer(digits: str) -> float:
    return int(digits) if len(digits.lstrip("-")) <= _INTEGER_DIGITS else _number(digits)


def _number(digits: str) -> float:
    value = float(digits)
    if not math.isfinite(value):
        raise ValueError(f"json: cannot unmarshal number {digits[:40]} into Go value of type float64")
    return int(value) if value.is_integer() and abs(value) < _EXACT_FLOAT else value


_decoder = json.JSONDecoder(object_pairs_hook=_unique, parse_float=_number, parse_int=_integer, parse_constant=_refuse)


def _clean(value: object, depth: int) -> object:
    """Return ``value`` without lone surrogates, which UTF-8 cannot encode; ValueError beyond ``depth`` levels."""
    match value:
        case str():
            return _SURROGATES.sub("\ufffd", value)
        case dict() | list() if not depth:
            raise ValueError(_TOO_DEEP)
        case dict():
            return {_clean(key, 0): _clean(each, depth - 1) for key, each in value.items()}
        case list():
            return [_clean(each, depth - 1) for each in value]
        case _:
            return value


def type_name(value: object) -> str:
    """Return Go's name for the JSON type of a decoded value."""
    match value:
        case None:
            return "null"
        case bool():
            return "bool"
        case int() | float():
            return "number"
        case str():
            return "string"
        case dict():
            return "object"
        case _:
            return "array"
