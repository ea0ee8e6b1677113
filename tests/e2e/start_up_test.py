"""Each command of ``scripts/bench commands`` works, and loads only the slow libraries that it needs."""

import re

from tests.testkit.trials.command_site import CASERVER, COMMANDS, SLOW_LIBRARIES, command_site


def test_a_command_loads_only_the_libraries_that_it_needs(tmp_path):
    loaded = {}
    with command_site(tmp_path) as site:
        for command in COMMANDS:
            printed = site.run([CASERVER, *command.split()], PYTHONPROFILEIMPORTTIME="1").printed
            loaded[command] = SLOW_LIBRARIES.intersection(re.findall(r"(?m)^import time:.*\| +(\S+)$", printed))

    assert loaded == COMMANDS
