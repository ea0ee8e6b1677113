"""Serves the page at ``/ui/``: static files of the folder ``server/ui``."""

from __future__ import annotations

from functools import cache
from hashlib import blake2b

from caserver.errors import NotFound
from caserver.server.api.call import Body, Call, NodeView, Reply
from caserver.server.api.page_files import HEADERS, INDEX, PageFile, page_files
from caserver.server.api.page_files import HTML_TYPE as HTML_TYPE  # noqa: PLC0414 - the route declares it


async def get_file(node: NodeView, call: Call) -> Reply:
    """Return a file of the page for browsers."""
    if not node.settings().http.has_ui:
        raise NotFound("this server does not serve the page; to enable it, set ui_config { enabled = true }")
    found = _files().get(call.tail or INDEX)
    if found is None:
        raise NotFound("the page has no such file")
    return found


@cache
def _files() -> dict[str, Reply]:
    return {name: _reply(file) for name, file in page_files(is_local=False).items()}


def _reply(file: PageFile) -> Reply:
    # The tag is weak, because it is the same for the compressed file.
    headers = {"ETag": f'W/"{blake2b(file.data, digest_size=12).hexdigest()}"', **HEADERS}
    return Reply(Body(file.data), headers, content_type=file.content_type)
