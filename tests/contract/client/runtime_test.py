"""The waits of a client's threads."""

import os
import shutil
import subprocess
import sys
import threading

import pytest

from caserver.client.runtime import SYSTEM

# Ends a program at its first timed wait for a lock. In some builds of Python, such a wait follows the wall clock.
LATE = """
#include <stdlib.h>
int sem_timedwait(void *semaphore, void *deadline) { exit(7); }
int sem_clockwait(void *semaphore, int clock, void *deadline) { exit(7); }
"""


@pytest.mark.program
@pytest.mark.skipif(not shutil.which("cc"), reason="needs a C compiler")
@pytest.mark.parametrize(("condition", "code"), [("threading.Condition()", 7), ("runtime.SYSTEM.condition()", 0)])
def test_a_timeout_does_not_rely_on_the_timed_locks_of_python(condition, code, tmp_path):
    subprocess.run(
        ["cc", "-shared", "-fPIC", "-xc", "-o", tmp_path / "late.so", "-"], input=LATE, text=True, check=True
    )
    program = f"import threading; from caserver.client import runtime; it = {condition}; it.acquire(); assert not it.wait(0.01)"

    done = subprocess.run(
        [sys.executable, "-c", program], env=os.environ | {"LD_PRELOAD": f"{tmp_path}/late.so"}, check=False
    )

    assert done.returncode == code


@pytest.mark.parametrize("timeout", [None, 200, 1e9])
def test_a_notification_wakes_every_thread_which_then_holds_the_lock_as_before(timeout):
    condition, waiting, woken = SYSTEM.condition(), threading.Semaphore(0), []

    def wait():
        with condition, condition:
            waiting.release()
            woken.append(condition.wait(timeout))

    threads = [threading.Thread(target=wait, daemon=True) for _ in range(3)]
    for each in threads:
        each.start()
        waiting.acquire()
    with condition:
        condition.notify_all()
    for each in threads:
        each.join()

    assert woken == [True] * 3


@pytest.mark.parametrize("timeout", [-1, 0, 0.01])
def test_a_wait_that_timed_out_gets_no_later_notification(timeout):
    condition = SYSTEM.condition()

    with condition:
        assert not condition.wait(timeout)
        condition.notify_all()  # would write to a closed pipe


FORKED = """
import os, sys, threading
from caserver.client.runtime import SYSTEM
condition, waiting = SYSTEM.condition(), threading.Event()
def wait():
    with condition:
        waiting.set()
        condition.wait(100)
threading.Thread(target=wait, daemon=True).start()
waiting.wait()
with condition:
    if os.fork() == 0:
        os.closerange(3, 100)
        condition.notify_all()
        os._exit(0)
sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
"""


def test_a_forked_process_does_not_write_to_the_descriptors_of_its_parent():
    subprocess.run([sys.executable, "-W", "ignore", "-c", FORKED], check=True)
