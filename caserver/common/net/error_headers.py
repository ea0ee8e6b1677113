"""The two headers that carry the code and the values of an error answer."""

from __future__ import annotations

from collections.abc import Mapping
from urllib.parse import parse_qsl, quote

from caserver.errors import ErrorCode

CODE = "X-Caserver-Error"
VALUES = "X-Caserver-Error-Values"  # like the query of a URL
VALUE_MAX = 1024  # encoded bytes; nginx refuses an answer with more than 4 KiB of headers


def encode(code: ErrorCode, values: Mapping[str, str]) -> dict[str, str]:
    """Return the headers. A value that is too long is left out, because a shortened name would name something else."""
    quoted = {name: quote(value, safe=":", errors="replace") for name, value in values.items()}
    pairs = [f"{name}={value}" for name, value in quoted.items() if len(value) <= VALUE_MAX]
    if not pairs:
        return {CODE: code.value}
    return {CODE: code.value, VALUES: "&".join(pairs)}


def decode_values(header: str) -> dict[str, str]:
    """Return the values of the header ``VALUES``."""
    return dict(parse_qsl(header))
