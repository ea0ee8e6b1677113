"""Serves the page at ``/ui/``: static files of the folder ``server/ui``."""

from __future__ import annotations

from functools import cache
from hashlib import blake2b
from pathlib import Path

from caserver.errors import NotFound
from caserver.server.api.call import Body, Call, NodeView, Reply

HTML_TYPE = "text/html"
_FILES = Path(__file__).parents[2] / "ui"
_INDEX = "index.html"
_TYPES = {".html": HTML_TYPE, ".css": "text/css", ".js": "text/javascript"}
_HEADERS = {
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


async def get_file(node: NodeView, call: Call) -> Reply:
    """Return a file of the page for browsers."""
    if not node.settings().http.has_ui:
        raise NotFound("this server does not serve the page; to enable it, set ui_config { enabled = true }")
    found = _files().get(call.tail or _INDEX)
    if found is None:
        raise NotFound("the page has no such file")
    return found


@cache
def _files() -> dict[str, Reply]:
    """Read all files, which are small."""
    return {path.name: _reply(path) for path in _FILES.iterdir() if path.suffix in _TYPES}


def _reply(path: Path) -> Reply:
    data = path.read_bytes()
    # The tag is weak, because it is the same for the compressed file.
    headers = {"ETag": f'W/"{blake2b(data, digest_size=12).hexdigest()}"', **_HEADERS}
    return Reply(Body(data), headers, content_type=f"{_TYPES[path.suffix]}; charset=utf-8")
