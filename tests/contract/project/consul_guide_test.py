"""The page for Consul's users translates commands as the table of commands does."""

import re

from caserver.commands import RENAMED
from tests.testkit.manual import section


def test_each_command_of_consul_has_the_short_name_that_the_manual_gives():
    table = section("reference/consul-compatibility.md#consuls-spellings")
    rows = re.findall(r"(?m)^\| `caserver (.+?)` \| `caserver (.+?)` \|$", table)

    assert rows
    assert rows == [(released, RENAMED[released]) for released, _ in rows]
