"""Tests for the replies to errors."""

from __future__ import annotations

import pytest

from caserver import errors
from caserver.server.api import status
from caserver.server.api.serving.responses import error_reply


@pytest.mark.parametrize("kind", status.STATUS, ids=lambda kind: kind.__name__)
def test_only_429_and_503_say_when_to_retry(kind: type[errors.CaserverError]) -> None:
    reply = error_reply(kind("no"))

    assert "Retry-After" not in reply.headers or reply.status in {429, 503}
