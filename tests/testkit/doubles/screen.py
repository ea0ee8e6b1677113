"""A pseudo-terminal for a command that runs in this process, and the text that a person would see on it."""

from __future__ import annotations

import os
import re
import termios
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import TextIO


@dataclass
class Screen:
    """``written`` is complete after the block of ``screen``."""

    stream: TextIO
    written: str = ""

    @property
    def seen(self) -> str:
        """The text after all erasures, without colours."""
        first, *rest = re.split(r"\x1b\[(\d+)F\x1b\[J", re.sub(r"\x1b\[(\d+m|\?7[lh])", "", self.written))
        for lines, text in zip(rest[::2], rest[1::2], strict=True):
            first = "".join(first.splitlines(keepends=True)[: -int(lines)]) + text
        return first


@contextmanager
def screen(columns: int = 100) -> Iterator[Screen]:
    master, slave = os.openpty()
    termios.tcsetwinsize(slave, (24, columns))
    chunks: list[bytes] = []

    def read() -> None:
        with suppress(OSError):  # the other end is closed
            while chunk := os.read(master, 4096):
                chunks.append(chunk)

    reader = threading.Thread(target=read)
    reader.start()
    try:
        with open(slave, "w") as stream:  # noqa: PTH123 - a descriptor
            yield (found := Screen(stream))
    finally:
        reader.join()
        os.close(master)
    found.written = b"".join(chunks).decode().replace("\r\n", "\n")
