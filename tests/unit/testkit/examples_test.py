"""The stand-in for systemd on a machine of the examples, and the table of their trial."""

import os
import sys
from fnmatch import fnmatch

import pytest

from tests.testkit.processes.cluster import wait_for
from tests.testkit.programs.examples import EXAMPLES, Machine
from tests.testkit.trials.examples.table import NO_SERVERS, SERVERS

# The imports take the place of a program's start, during which SIGHUP would end it.
PROGRAM = (
    "import asyncio, signal, ssl; signal.signal(signal.SIGHUP, lambda *_: print('reloaded', flush=True)); "
    "asyncio.run(asyncio.Event().wait())"
)


def test_the_trial_knows_every_example():
    files = [path for path in EXAMPLES.rglob("*") if path.is_file() and "__pycache__" not in path.parts]
    names = {str(path.relative_to(EXAMPLES)) for path in files}

    servers = {name for name in names if not any(fnmatch(name, pattern) for pattern in NO_SERVERS)}

    known = {name for server in SERVERS.values() for name in server.files}
    assert servers == known, "each example needs a row in tests/testkit/trials/examples/table.py"


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can start programs as their own users")
def test_a_reload_right_after_the_start_reaches_the_handler():
    with Machine(["127.0.0.1:1"]) as machine:
        machine.run_unit("slow", "HUP", sys.executable, "-c", PROGRAM)

        assert machine.run("reload", machine.directory / "bin/systemctl", "reload", "slow").wait() == 0

        wait_for("the reload", lambda: "reloaded" in machine.logs() or None)
