"""Ends the process without the exit handlers of C libraries, if a daemon thread still runs.

At the exit, OpenSSL frees its global data. A thread that is loading CAs or is in a handshake would then crash the process.
We cannot wait for these threads, because a disk or a server may hang.
"""

import atexit
import os
import sys
from collections.abc import Callable
from contextlib import suppress

from caserver.cli.printers.streams import flush


def run_as_process(command: Callable[[], int]) -> int:
    """Run the only command of this process, and return its exit code. Python's own cleanup still comes first."""
    codes: list[int] = []
    atexit.register(_end_beside_threads, codes)  # the first handler runs last
    codes.append(command())
    return codes[0]


def _end_beside_threads(codes: list[int]) -> None:
    threading = sys.modules.get("threading")  # short commands do not load it
    if codes and threading and threading.active_count() > 1:
        with suppress(OSError):
            flush()  # after Ctrl-C; standard error has no buffer beyond a line
        os._exit(codes[0])
