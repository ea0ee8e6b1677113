"""Recognizes why the servers have refused a call. Unlike ``servers``, this module loads fast."""

from __future__ import annotations

from caserver.client.client import UnexpectedResponse
from caserver.errors import ErrorCode


def is_unknown_token(error: BaseException | None) -> bool:
    """Whether the servers refused a token because they do not know it."""
    return isinstance(error, UnexpectedResponse) and error.code is ErrorCode.UNKNOWN_TOKEN
