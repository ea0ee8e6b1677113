"""Recognizes why the servers have refused a call. Unlike ``servers``, this module loads fast."""

from __future__ import annotations

from http import HTTPStatus

from caserver.client.client import UnexpectedResponse

_UNKNOWN = "ACL not found"  # answer to an unknown or expired token


def is_unknown_token(error: BaseException | None) -> bool:
    """Whether the servers refused a token because they do not know it."""
    return isinstance(error, UnexpectedResponse) and error.status == HTTPStatus.FORBIDDEN and _UNKNOWN in error.text
