"""The command line.

This wing may import all others. A command loads only its own module (``verbs``), and the server or a host's program
only when it runs them.
"""

from __future__ import annotations

import atexit
import gc
import os
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager

from caserver.cli.garbage import collect_as_usual, collect_rarely
from caserver.former import keep_names

# Before the slow imports: configuration tools send a reload right after the start. Every entry point imports this module.
if sys.argv[1:2] in (["server"], ["agent"], ["workload"]):
    from caserver.common.net.service_manager import hold_reloads

    hold_reloads()


def main(arguments: Sequence[str] | None = None, environ: Mapping[str, str] | None = None) -> int:
    """Run one command; ``arguments`` without the program's name."""
    if arguments is None:  # the process is ours
        collect_rarely()
        atexit.register(gc.freeze)
    from caserver.cli.dispatch import run  # noqa: PLC0415 - loads faster after that

    return run(list(sys.argv[1:] if arguments is None else arguments), os.environ if environ is None else environ)


@contextmanager
def loading() -> Iterator[None]:
    """Load a program that keeps running. Its modules are exempt from garbage collection, which then works as usual."""
    gc.disable()
    try:
        yield
        gc.freeze()
    finally:
        collect_as_usual()
        gc.enable()


keep_names(__name__)
