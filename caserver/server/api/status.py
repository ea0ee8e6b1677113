"""HTTP status and text of every error.

Where Consul answers a caller's mistake with 500, the status here is a 4xx, and the text stays Consul's.
"""

from __future__ import annotations

from http import HTTPStatus

from caserver import errors
from caserver.common.former_sentences.errors import code_of_answer

# The most derived class decides; the base class covers all others.
STATUS: dict[type[errors.CaserverError], HTTPStatus] = {
    errors.CaserverError: HTTPStatus.INTERNAL_SERVER_ERROR,
    errors.InvalidRequest: HTTPStatus.BAD_REQUEST,
    errors.TooLarge: HTTPStatus.REQUEST_ENTITY_TOO_LARGE,
    errors.Misdirected: HTTPStatus.MISDIRECTED_REQUEST,
    errors.PermissionDenied: HTTPStatus.FORBIDDEN,
    errors.NotFound: HTTPStatus.NOT_FOUND,
    errors.RateLimited: HTTPStatus.TOO_MANY_REQUESTS,
    errors.Conflict: HTTPStatus.CONFLICT,
    errors.ConnectDisabled: HTTPStatus.INTERNAL_SERVER_ERROR,  # Consul's; its clients look for it
    errors.ACLDisabled: HTTPStatus.UNAUTHORIZED,  # Consul's; its clients look for it
    errors.Unavailable: HTTPStatus.SERVICE_UNAVAILABLE,
    errors.NoLeader: HTTPStatus.INTERNAL_SERVER_ERROR,  # Consul's; its clients retry on it
    errors.ProviderRefused: HTTPStatus.BAD_GATEWAY,
    errors.ReloadFailed: HTTPStatus.INTERNAL_SERVER_ERROR,  # Consul's; the error is in the files, not in the request
}
UNKNOWN_OUTCOME = "outcome unknown, read before repeating"
INTERNAL_ERROR = "internal error"


def status_of(error: errors.CaserverError) -> int:
    """Return the status code of an error."""
    return next(int(STATUS[each]) for each in type(error).__mro__ if each in STATUS)


def text_of(error: errors.CaserverError) -> str:
    """Return the body. A client that reads no code must also learn of an unknown outcome, so it begins with a warning."""
    if not isinstance(error, errors.CommitUnknown):
        return error.detail
    understood, _ = code_of_answer(status_of(error), error.detail)
    if understood is errors.ErrorCode.OUTCOME_UNKNOWN:
        return error.detail
    return f"{UNKNOWN_OUTCOME}\n{error.detail}" if error.detail else UNKNOWN_OUTCOME
