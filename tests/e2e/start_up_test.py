"""Each command of ``scripts/bench commands`` works, and a daily one loads only the slow libraries that it needs."""

import re

from tests.testkit.trials.command_site import CASERVER, DAILY, OTHERS, SLOW_LIBRARIES, command_site


def test_a_daily_command_loads_only_the_libraries_that_it_needs(tmp_path):
    loaded = {}
    with command_site(tmp_path) as site:
        for command in OTHERS:
            site.run([CASERVER, *command.split()])
        for command in DAILY:
            printed = site.run([CASERVER, *command.split()], PYTHONPROFILEIMPORTTIME="1").printed
            loaded[command] = SLOW_LIBRARIES.intersection(re.findall(r"(?m)^import time:.*\| +(\S+)$", printed))

    assert loaded == DAILY
