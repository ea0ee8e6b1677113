"""The only place that writes to standard output, so that a full disk ends every command with a message."""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from typing import TextIO


class OutputFailed(OSError):
    """Standard output cannot be written, as on a full disk."""

    def __str__(self) -> str:
        """Name the output, because commands such as ``install`` report this error like those of their files."""
        return f"cannot write the output ({self.strerror})"


@contextmanager
def writing_output() -> Iterator[None]:
    """Tell a failure of standard output from the failures of other files. A closed pipe stays a BrokenPipeError."""
    try:
        yield
    except BrokenPipeError:
        raise
    except OSError as exc:
        raise OutputFailed(*exc.args) from exc


def write(text: str, stream: TextIO, *, at_once: bool = False) -> None:
    """Write finished text; OutputFailed or BrokenPipeError if standard output fails."""
    with writing_output() if stream is sys.stdout else nullcontext():
        try:
            stream.write(text)
        except UnicodeEncodeError:  # as in an ASCII locale; with these escapes, JSON keeps its meaning
            stream.write(re.sub(r"[^\0-\x7f]+", lambda found: json.dumps(found[0])[1:-1], text))
        if at_once:
            stream.flush()


def flush() -> None:
    """Send the buffered output before a wait or a child program. A pipe would otherwise hold it back until the end."""
    with writing_output():
        sys.stdout.flush()
