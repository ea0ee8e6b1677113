"""Servers whose disk a test slows down, breaks or fills.

``python -m tests.testkit.processes.bad_disk FILE agent ...`` runs an agent that reads FILE at every sync. No file: a normal sync.
A number: a sync that takes so many seconds more. Any other text: an input/output error.
"""

from __future__ import annotations

import contextlib
import errno
import os
import runpy
import sys
import tempfile
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from tests.testkit.processes.cluster import Node

HANGS = "3600"  # seconds


def control_disks(nodes: Iterable[Node]) -> None:
    """Let the test control the disks of servers that do not run yet."""
    for node in nodes:
        node.module = ["tests.testkit.processes.bad_disk", str(control_file(node))]


def control_file(node: Node) -> Path:
    return node.directory / f"{node.name}.disk"


def fill(directory: Path) -> Path:
    """Fill the disk with one file, and return that file."""
    ballast = directory / "ballast"
    for size in (65536, 1):
        with contextlib.suppress(OSError), ballast.open("ab", buffering=0) as file:
            while file.write(bytes(size)):
                pass
    return ballast


def fill_for_good(directory: Path) -> Path:
    """Like ``fill``, but a workload agent gains no room by removing its former files: each gets a second name."""
    files, held = [*directory.glob("*/.caserver-*/*.pem")], Path(tempfile.mkdtemp(dir=directory))
    for number, each in enumerate(files):
        with contextlib.suppress(FileNotFoundError):
            (held / str(number)).hardlink_to(each)
    return fill(directory)


def controlled(sync: Callable[[Any], None], file: Path) -> Callable[[Any], None]:
    def call(descriptor: Any) -> None:
        text = ""
        with contextlib.suppress(OSError):
            text = file.read_text()
        if text:
            try:
                time.sleep(float(text))
            except ValueError:
                raise OSError(errno.EIO, os.strerror(errno.EIO)) from None
        sync(descriptor)

    return call


def main() -> None:
    file = Path(sys.argv.pop(1))
    system: Any = os  # its functions are constants to mypy
    system.fsync = controlled(os.fsync, file)
    system.fdatasync = controlled(os.fdatasync, file)
    runpy.run_module("caserver", run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
