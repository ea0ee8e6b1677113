import time
from email.message import Message
from email.utils import formatdate
from pathlib import Path

import pytest
from msgspec.structs import replace

from caserver.client import Answer, ClientError
from caserver.workload import joining
from tests.unit.client.join_string_test import JOIN


@pytest.mark.parametrize("ahead", [-3600, 3600])
def test_a_wrong_clock_is_not_reported_as_a_used_or_expired_string(ahead):
    headers, now = Message(), int(time.time())
    headers["Date"] = formatdate(now + ahead, usegmt=True)

    with pytest.raises(ClientError, match="the clock of this host shows"):
        joining._check_time(Answer(headers, b""), replace(JOIN, expires_at=now), Path("web.join"))
