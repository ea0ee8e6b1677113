"""Makes the standard error of a command fit for a log.

A command may print the secret or its own credentials there, as ``sh -x`` and debug flags do. Credentials are unknown,
so everything that does not look like words is hidden. Short lines of a wrapped secret do look like words, so the caller can also
recognize its secret.
"""

from __future__ import annotations

import re
from collections.abc import Callable

from caserver.common.text.fields import REDACTED

_SHOWN_MAX = 400  # characters, from the end
_COLOUR = re.compile(r"\x1b\[[0-9;]*m")
_ESCAPE = re.compile(r"\\(?:x[0-9a-fA-F]{2}|u[0-9a-fA-F]{4}|[0-3][0-7]{2})")  # a byte, as programs quote it
_ESCAPES_MAX = 2  # such as a pair of quotes in JSON
_GAP = "[^A-Za-z0-9+/=]*"  # a line break, maybe with a frame
_KEY = re.compile(f"(?:[A-Za-z0-9+/]{_GAP}){{43}}=")  # 32 bytes in base64
_RUN = re.compile(r"[A-Za-z0-9+/=_%\\-]{10,}")
_WORD = re.compile(r"[A-Z]?[a-z]{0,20}|[A-Z]{1,12}|[a-z]*(?:[A-Z][a-z]{2,})+|v\d|\d{1,5}")
_DUMP = re.compile(r"(?:(?<!\w)(?:(?:0x)?[0-9a-fA-F]{1,8}|\S{1,2}|'.')(?:[ :,]+|$)){8,}")  # as od and xxd print bytes


def complaint(stderr: bytes, is_secret: Callable[[str], bool] = lambda _: False) -> str:
    """Return the end of standard error as one line, without anything that may be a secret.

    ``is_secret`` gets each text that may be 32 bytes in base64, after its pieces were joined.
    """
    text = " ".join(_COLOUR.sub("", stderr.decode(errors="replace")).split())
    if "\ufffd" in text or not text.isprintable() or len(_ESCAPE.findall(text)) > _ESCAPES_MAX:
        return "(binary data)"
    text = _KEY.sub(lambda found: REDACTED if is_secret(re.sub(_GAP, "", found[0])) else found[0], text)
    text = _DUMP.sub(f"{REDACTED} ", _RUN.sub(_if_words, text)).strip()
    return text if len(text) <= _SHOWN_MAX else f"...{text[-_SHOWN_MAX:]}"


def _if_words(run: re.Match[str]) -> str:
    is_words = all(_WORD.fullmatch(each) for each in re.split(r"[/=_-]", run[0]))
    return run[0] if is_words else REDACTED
