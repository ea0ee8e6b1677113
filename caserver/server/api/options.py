"""Options of a request: query parameters and headers, parsed in Consul's order and refused with Consul's texts."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from urllib.parse import parse_qsl

from msgspec import Struct, field
from msgspec.structs import replace

from caserver.common.text.fields import Secret, go_duration
from caserver.errors import InvalidQuery

_INDEX_MAX = 1 << 64
_TOKEN_HEADER = "x-consul-token"  # noqa: S105 the header's name
_TOKEN_MAX = 256  # characters of the longest valid token, see ``config.acl_settings``
_NAMESPACE_HEADER = "X-Consul-Namespace"
_OPTION_HEADERS = frozenset(("idempotency-key", "cache-control", _NAMESPACE_HEADER.lower(), "x-consul-partition"))
_DIGITS_MAX = 9  # of a parameter that is a number
_COMMON = {"dc", "ns", "partition", "pretty", "stale", "consistent"}  # parameters that every client may send
_TRUE = {"", "1", "t", "true"}
_FALSE = {"0", "f", "false"}
_SECONDS = re.compile(r"[-+]?[0-9]+")
# A percent sign without two hexadecimal digits, in a path or a query.
BROKEN_ESCAPE = re.compile(r"%(?![0-9A-Fa-f]{2}).{0,2}", re.DOTALL)


class Options(Struct, frozen=True):
    """Options of one request."""

    index: int = 0
    wait: float = 0.0  # seconds; 0 or less means the default
    stale: bool = False
    consistent: bool = False
    max_stale: float = 0.0  # seconds; 0 = any
    revalidate: bool = False  # Cache-Control asks for a leaf of the current CA epoch
    pretty: bool = False
    datacenter: str = ""
    namespace_fault: str = ""  # Consul's text, for the endpoints that refuse a namespace
    token: Secret | None = None
    flags: Mapping[str, str] = field(default_factory=dict)  # all parameters but the token; the first value of each
    idempotency_key: str = ""  # equal in every repetition of a write

    def flag(self, name: str) -> bool:
        """Return a boolean parameter: false if absent, true without a value; InvalidQuery for other values."""
        value = self.flags.get(name)
        if value is None or value.lower() in _FALSE:
            return False
        if value.lower() in _TRUE:
            return True
        raise InvalidQuery(f'Invalid {name} value "{value}"; use {name}=true or {name}=false')

    def number(self, name: str, default: int) -> int:
        """Return a parameter that is a whole number; InvalidQuery for other values."""
        value = self.flags.get(name, "")
        if not value:
            return default
        if not (value.isascii() and value.isdigit() and len(value) <= _DIGITS_MAX):
            raise InvalidQuery(f'Invalid {name} value "{value}"; use a whole number')
        return int(value)

    def seconds(self, name: str) -> float:
        """Return a parameter that is a duration, or 0 without it; InvalidQuery for other values."""
        value = self.flags.get(name, "")
        return _duration(value, f'Invalid {name} value "{value}"; use a duration such as 10m')

    def only(self, *names: str) -> None:
        """Raise InvalidQuery for a parameter that is not in ``names``: with a mistyped ``plan``, a plan would be a change."""
        if unknown := sorted(self.flags.keys() - _COMMON - set(names)):
            raise InvalidQuery(f'Unknown parameter "{unknown[0]}"; use {", ".join(names) or "none"}')


def parse(query: str, headers: Mapping[str, str], token: Secret | None, *, reading: bool = True) -> Options:
    """Parse the raw query string and the headers, whose names are in lower case; InvalidQuery with Consul's text.

    ``token`` comes from ``token_of``. A write (``reading`` is false) has only a datacenter and a token: like Consul, it
    ignores the options of reads, even invalid ones.
    """
    if not query and _OPTION_HEADERS.isdisjoint(headers):
        return Options(token=token)
    flags = _flags(query)
    flags.pop("token", None)
    if (partition := flags.get("partition") or headers.get("x-consul-partition", "")) not in {"", "default"}:
        raise InvalidQuery(f"Invalid partition {json.dumps(partition)}: there are no partitions; leave it out")
    options = Options(
        pretty="pretty" in flags,
        datacenter=flags.get("dc", ""),
        namespace_fault=_namespace_fault(flags, headers),
        token=token,
        flags=flags,
        idempotency_key=headers.get("idempotency-key", ""),
    )
    return _with_read_options(options, headers) if reading else options


def _flags(query: str) -> dict[str, str]:
    if (escape := BROKEN_ESCAPE.search(query)) is not None:
        raise InvalidQuery(f'Failed to decode query: invalid URL escape "{escape[0][:3]}"')
    flags: dict[str, str] = {}
    for name, value in parse_qsl(query, keep_blank_values=True, errors="replace"):
        flags.setdefault(name, value)
    return flags


def _with_read_options(options: Options, headers: Mapping[str, str]) -> Options:
    """Add the options of a read. The order decides which of several errors is reported; it is Consul's."""
    stale, consistent, max_stale = _consistency(options.flags)
    revalidate = _revalidates(headers.get("cache-control", ""))
    wait = _duration(options.flags.get("wait", ""), "Invalid wait time")
    return replace(
        options,
        index=_index(options.flags.get("index", "")),
        wait=wait,
        stale=stale,
        consistent=consistent,
        max_stale=max_stale,
        revalidate=revalidate,
    )


def token_of(query: str, headers: Mapping[str, str]) -> Secret | None:
    """Return the caller's token without parsing the rest of the request.

    The parameter comes before the header, and the header before a bearer token; an empty token counts as absent.
    """
    found = None
    if "token" in query or "%" in query:  # the name may be escaped
        named = parse_qsl(query, keep_blank_values=True, errors="replace")
        found = next((value for name, value in named if name == "token"), None)
    found = found or headers.get(_TOKEN_HEADER)
    if not found:
        scheme, _, value = headers.get("authorization", "").strip().partition(" ")
        words = value.split()  # a bearer token is one word (RFC 6750)
        found = words[0] if scheme.lower() == "bearer" and words else ""
    # Tokens of many clients share a message to the leader. A token that is too long stays invalid when it is cut.
    return Secret(found[: _TOKEN_MAX + 1]) if found else None


def _revalidates(raw: str) -> bool:
    """Return whether Cache-Control has must-revalidate or max-age=0. Refuse invalid values like Consul."""
    found = False
    for directive in raw.lower().split(","):
        name, equals, value = directive.strip().partition("=")
        if name in {"max-age", "stale-if-error"} and equals and not _SECONDS.fullmatch(value):
            raise InvalidQuery("Invalid Cache-Control header.")
        found |= name == "must-revalidate" or (name == "max-age" and bool(value) and not value.strip("+-0"))
    return found


def _consistency(flags: Mapping[str, str]) -> tuple[bool, bool, float]:
    given = flags.get("max_stale", "")
    max_stale = _duration(given, f"Invalid max_stale value {json.dumps(given, ensure_ascii=False)}") if given else 0.0
    stale, consistent = "stale" in flags or max_stale > 0, "consistent" in flags
    if stale and consistent:
        raise InvalidQuery("Cannot specify ?stale with ?consistent, conflicting semantics.")
    return stale, consistent, max_stale


def _duration(text: str, error: str) -> float:
    if not text:
        return 0.0
    try:
        return go_duration(text)
    except ValueError as exc:
        raise InvalidQuery(error) from exc


def _index(text: str) -> int:
    if not text:
        return 0
    digits = text.lstrip("0") or "0"
    if not (text.isascii() and text.isdigit()) or len(digits) > len(str(_INDEX_MAX)) or int(digits) >= _INDEX_MAX:
        raise InvalidQuery("Invalid index")
    return int(digits)


def _namespace_fault(flags: Mapping[str, str], headers: Mapping[str, str]) -> str:
    tail = "Namespaces are a Consul Enterprise feature"
    if headers.get(_NAMESPACE_HEADER.lower()):
        return f'Bad request: Invalid header: "{_NAMESPACE_HEADER}" - {tail}'
    return f'Bad request: Invalid query parameter: "ns" - {tail}' if flags.get("ns") else ""
