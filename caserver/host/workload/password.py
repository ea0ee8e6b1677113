"""The password of the keystores of a service, which Java must be able to use."""

from __future__ import annotations

import codecs
import re
from pathlib import Path

from caserver.common.text.text_files import Unreadable, as_text, read_bytes

_REMEDY = "write one line of printable ASCII into this pkcs12_password_file, without a byte order mark"
_MARKS = (codecs.BOM_UTF8, codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)
_PRINTABLE = re.compile(r"[ -~\n]*")


def read_password(file: Path) -> tuple[bytes, str]:
    """Return the password, and why ``keytool -storepass:file`` would not open a store with it; Unreadable without one.

    That is only a warning: other programs open such a store, and the service may need only the PEM files.
    """
    raw = read_bytes(file)
    text = as_text(raw, file, may_be_empty=True).rstrip("\n")
    if not text:
        raise Unreadable(file, "it is empty", _REMEDY)
    is_marked = raw.startswith(_MARKS) or b"\0" in raw[:2]
    causes = {
        "it is UTF-16 or has a byte order mark, which keytool misreads": is_marked,
        "it has several lines, and keytool reads only the first": "\n" in text,
        "the password is not printable ASCII, which Java 17 requires": not _PRINTABLE.fullmatch(text),
    }
    found = "; ".join(cause for cause, applies in causes.items() if applies)
    return text.encode(), found and f"{file}: {found}; {_REMEDY}"
