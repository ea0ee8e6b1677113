"""Runs a command in this process, and returns what a terminal would show."""

from __future__ import annotations

import io
import sys
import threading
from contextlib import redirect_stderr, redirect_stdout
from typing import TextIO

from caserver.cli import main
from tests.testkit.operator.obeying import Printed


class _OfThisThread(io.StringIO):
    """Servers in other threads log to the same streams, and the operator must not read that."""

    def __init__(self, others: TextIO) -> None:
        super().__init__()
        self._thread = threading.current_thread()
        self._others = others

    def write(self, text: str) -> int:
        return super().write(text) if threading.current_thread() is self._thread else self._others.write(text)


def typed(words: list[str], environ: dict[str, str]) -> Printed:
    with redirect_stdout(_OfThisThread(sys.stdout)) as printed, redirect_stderr(printed):
        code = main(words, environ)
    return Printed(code, printed.getvalue())
