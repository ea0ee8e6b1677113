"""The files of the page for browsers. Every server serves them, and so does ``caserver ui``."""

from __future__ import annotations

import json
from pathlib import Path
from typing import NamedTuple

HTML_TYPE = "text/html"
INDEX = "index.html"
HEADERS = {
    # The page loads nothing from elsewhere, and its scripts cannot turn text into HTML or code.
    "Content-Security-Policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; "
        "base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
        "require-trusted-types-for 'script'; trusted-types 'none'"
    ),
    "Cache-Control": "no-cache",  # browsers ask each time whether the file has changed, so all files are of one release
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
}
_FOLDER = Path(__file__).parents[1] / "ui"
_TYPES = {".html": HTML_TYPE, ".css": "text/css", ".js": "text/javascript"}


class PageFile(NamedTuple):
    """One file of the page."""

    data: bytes
    content_type: str


def page_files(*, is_local: bool) -> dict[str, PageFile]:
    """Read all files, which are small, and generate ``program.js``. ``is_local`` is true for ``caserver ui``."""
    found = {path.name: path.read_bytes() for path in _FOLDER.iterdir() if path.suffix in _TYPES}
    found["program.js"] = f"export const IS_LOCAL = {json.dumps(is_local)};\n".encode()
    return {name: PageFile(data, f"{_TYPES[Path(name).suffix]}; charset=utf-8") for name, data in found.items()}
