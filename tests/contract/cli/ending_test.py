"""The cleanup of OpenSSL at the exit must not run beside a thread that may still use OpenSSL."""

import subprocess
import sys

import pytest

# ``abort`` stands for the cleanup of a library.
PROGRAM = """
import ctypes, sys, threading
from caserver.cli import main
libc = ctypes.CDLL(None)
libc.__cxa_atexit(libc.abort, None, None)
threading.Thread(target=threading.Event().wait, daemon=True).start()
sys.exit(main())
"""


@pytest.mark.parametrize(("word", "code"), [("version", 0), ("unknown", 127)])
def test_a_command_with_a_running_thread_ends_without_the_cleanup_of_libraries(word, code):
    done = subprocess.run([sys.executable, "-c", PROGRAM, word], capture_output=True, text=True, check=False)

    assert (done.returncode, "caserver" in done.stdout + done.stderr) == (code, True)
