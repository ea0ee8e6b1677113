"""The stand-in for systemd on a machine of the examples."""

import os
import sys

import pytest

from tests.testkit.processes.cluster import wait_for
from tests.testkit.programs.examples import Machine

# The imports take the place of a program's start, during which SIGHUP would end it.
PROGRAM = (
    "import asyncio, signal, ssl; signal.signal(signal.SIGHUP, lambda *_: print('reloaded', flush=True)); "
    "asyncio.run(asyncio.Event().wait())"
)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can start programs as their own users")
def test_a_reload_right_after_the_start_reaches_the_handler():
    with Machine(["127.0.0.1:1"]) as machine:
        machine.run_unit("slow", "HUP", sys.executable, "-c", PROGRAM)

        assert machine.run("reload", machine.directory / "bin/systemctl", "reload", "slow").wait() == 0

        wait_for("the reload", lambda: "reloaded" in machine.logs() or None)
