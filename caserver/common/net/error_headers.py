"""The two headers that carry the code and the values of an error answer."""

from __future__ import annotations

from collections.abc import Mapping
from urllib.parse import parse_qsl, quote, urlencode

from caserver.errors import ErrorCode

CODE = "X-Caserver-Error"
VALUES = "X-Caserver-Error-Values"  # like the query of a URL
VALUES_MAX = 1024  # encoded bytes; nginx refuses an answer with more than 4 KiB of headers


def encode(code: ErrorCode, values: Mapping[str, str] | None = None) -> dict[str, str]:
    """Return the headers. Values that are too long are left out, because a shortened name would name something else."""
    headers = {CODE: code.value}
    query = urlencode(values or {}, safe=":", errors="replace", quote_via=quote)
    if 0 < len(query) <= VALUES_MAX:
        headers[VALUES] = query
    return headers


def decode_values(header: str) -> dict[str, str]:
    """Return the values of the header ``VALUES``."""
    return dict(parse_qsl(header))
