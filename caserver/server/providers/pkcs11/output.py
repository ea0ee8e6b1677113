"""The output of a module. Its last line often has the reason that the error code lacks.

The child writes into a file in memory, which it empties before each job. So nothing reaches the log unchecked, and a line
belongs to the job that has failed.
"""

from __future__ import annotations

import os
import re

from caserver.common.text.quoting import printable

_LINE_MAX = 200  # characters in a message
_TAIL = 4096  # bytes
_PIN_PIECE = 6  # characters; a PIN may have parts, such as user and password


def last_words(descriptor: int, pin: str) -> str:
    """Return the last line as the end of a message; nothing if it has a part of the PIN, as text or in hexadecimal."""
    tail = os.pread(descriptor, _TAIL, max(0, os.fstat(descriptor).st_size - _TAIL))
    line = tail.decode(errors="replace").strip().rpartition("\n")[2].strip()
    pieces = [pin[at : at + _PIN_PIECE] for at in range(max(1, len(pin) - _PIN_PIECE + 1))] if pin else []
    digits = re.sub(r"0x|[^0-9a-f]", "", line.lower())
    if not line or any(each in line or each.encode().hex() in digits for each in pieces):
        return ""
    return f"; the module printed: {printable(line[:_LINE_MAX])}"
