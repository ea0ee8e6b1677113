"""``operator keyring change`` prints one line for each wait, also on a terminal."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial

from caserver.cli.printers.output import complain
from caserver.cli.secret.commands import CHANGE, run_change


@contextmanager
def _one_line(event: str) -> Iterator[Callable[[float], None]]:
    is_told = False

    def tell(_seconds: float) -> None:
        nonlocal is_told
        if not is_told:
            complain(f"Waiting for {event}")
        is_told = True

    yield tell


COMMANDS = (replace(CHANGE, run=partial(run_change, printer=_one_line)),)
