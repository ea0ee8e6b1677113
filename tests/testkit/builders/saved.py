"""One text in the ways in which editors, shells and export tools save it."""

from __future__ import annotations

import codecs
import textwrap
from collections.abc import Callable

TEXT: dict[str, Callable[[str], bytes]] = {
    "byte order mark": lambda text: text.encode("utf-8-sig"),
    "PowerShell": lambda text: codecs.BOM_UTF16_LE + text.replace("\n", "\r\n").encode("utf-16-le"),
    "UTF-16 without a mark": lambda text: text.encode("utf-16-be"),
    "UTF-32": lambda text: text.encode("utf-32"),
    "CRLF": lambda text: text.replace("\n", "\r\n").encode(),
    "CR": lambda text: text.replace("\n", "\r").encode(),
}
COMMENTED = TEXT | {
    "accents": lambda text: f"# Société\n{text}".encode(),
    "accents of Windows": lambda text: f'# "Société"\n{text}'.encode("cp1252"),
}
PEM = COMMENTED | {
    "Bag Attributes": lambda text: f"Bag Attributes\n    friendlyName: Société\n{text}".encode("cp1252"),
    "indented": lambda text: textwrap.indent(text.replace("\n", " \n"), "    ").encode(),
    "one line": lambda text: text.replace("\n", " ").encode(),
    "escaped line ends": lambda text: text.replace("\n", "\\n").encode(),
    "web page": lambda text: text.replace(" ", "\xa0").encode(),
    "twice": lambda text: (text.rstrip() + text).encode(),
}
