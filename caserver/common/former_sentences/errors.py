"""Derives the code of an error from its text: for servers up to 0.4.0, below cluster level 5, or if a proxy drops headers."""

from __future__ import annotations

import re

from caserver.errors import CaserverError, ErrorCode

_LACKS = r"""lacks permission '(?P<permission>[^']+)'(?: on "(?P<name>.*)")?"""
# Status, code, and a pattern for the beginning of the text. Its groups are the values. The first match counts.
_SENTENCES = (
    (400, ErrorCode.WRONG_RESET_INDEX, r"Invalid bootstrap reset index \(.*reset index: (?P<reset_index>[0-9]+)"),
    (400, ErrorCode.METHOD_NOT_ALLOWED, "a running cluster cannot remove"),  # 0.1.0 had the route only to say so
    (400, ErrorCode.UNREADABLE_FRAME, "a frame between servers does not fit"),
    (403, ErrorCode.TOKEN_REQUIRED, rf"Permission denied: anonymous token {_LACKS}"),
    (403, ErrorCode.MISSING_PERMISSION, rf"Permission denied: token with AccessorID '(?P<accessor>[^']+)' {_LACKS}"),
    (403, ErrorCode.BOOTSTRAP_DONE, r"Permission denied: ACL bootstrap .*reset index: (?P<reset_index>[0-9]+)"),
    (403, ErrorCode.UNTIMELY_PROOF, r".*; next proof: iat=(?P<next_proof>[0-9]{1,11})$"),
    (403, ErrorCode.LOGIN_REFUSED, '[^"]*login was refused'),
    (403, ErrorCode.UNKNOWN_TOKEN, '[^"]*ACL not found'),  # the name of a service stands in quotes
    (404, ErrorCode.UNKNOWN_ROUTE, "caserver serves only the CA endpoints"),
    (429, ErrorCode.UNHEALTHY, r"\{"),
    (500, ErrorCode.NO_LEADER, r"No cluster leader(?:: (?P<remedy>.+))?"),
    (500, ErrorCode.CONNECT_DISABLED, "Connect must be enabled"),
    (503, ErrorCode.OUTCOME_UNKNOWN, "outcome unknown"),
    (503, ErrorCode.UNHEALTHY, r"\{"),
)
_BY_STATUS = {
    400: ErrorCode.INVALID_REQUEST,
    401: ErrorCode.ACL_DISABLED,
    403: ErrorCode.PERMISSION_DENIED,
    404: ErrorCode.NOT_FOUND,
    405: ErrorCode.METHOD_NOT_ALLOWED,
    408: ErrorCode.REQUEST_TIMEOUT,
    409: ErrorCode.CONFLICT,
    413: ErrorCode.TOO_LARGE,
    421: ErrorCode.MISDIRECTED,
    429: ErrorCode.RATE_LIMITED,
    431: ErrorCode.TOO_LARGE,
    501: ErrorCode.INVALID_REQUEST,
    503: ErrorCode.UNAVAILABLE,
}
_STATUS_OF_KIND = {"InvalidRequest": 400, "PermissionDenied": 403}  # every other kind has only the code of its class


def code_of_answer(status: int, text: str) -> tuple[ErrorCode, dict[str, str]]:
    """Return the code and the values of an answer. An unknown text has the general code of its status."""
    for known_status, code, pattern in _SENTENCES:
        if known_status == status and (found := re.match(pattern, text, re.DOTALL)):
            return code, {name: value for name, value in found.groupdict().items() if value}
    return _BY_STATUS.get(status, ErrorCode.OTHER), {}


def with_derived_code(error: CaserverError) -> CaserverError:
    """Give a code to an error that another server has sent without one."""
    if error.kind not in _STATUS_OF_KIND:
        return error
    code, values = code_of_answer(_STATUS_OF_KIND[error.kind], error.detail)
    return error.with_code(code, **values)
