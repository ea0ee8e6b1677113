"""Finds the route of a request like Go's ServeMux: with cleaned paths, and redirects where Consul redirects."""

from __future__ import annotations

import posixpath
from collections.abc import Mapping
from html import escape
from http import HTTPStatus
from string import ascii_letters, digits
from urllib.parse import quote, unquote_to_bytes, urlsplit

from msgspec import Struct

from caserver.common.net import error_headers
from caserver.errors import ErrorCode, NotFound
from caserver.server.api.call import Body, Reply
from caserver.server.api.http.incoming import Request
from caserver.server.api.options import BROKEN_ESCAPE
from caserver.server.api.route import Route
from caserver.server.api.routes.table import ROUTES
from caserver.server.api.serving.responses import error_reply

_NO_ROUTE = "caserver serves only the CA endpoints of Consul's API; `caserver help api` lists them"
_INVALID_PATH = Reply(headers=error_headers.encode(ErrorCode.INVALID_REQUEST), status=HTTPStatus.BAD_REQUEST)
_HTML = "text/html; charset=utf-8"
_PLAIN = ascii_letters + digits + "_.-"
_PATH_SAFE = "/$&+,:;=@~!*'()"


class PathRoutes(Struct, frozen=True):
    """One path and the routes of its methods, in the order of the Allow header."""

    path: str
    methods: Mapping[str, Route]

    @property
    def allow(self) -> str:
        """Value of the Allow header."""
        return ",".join(dict.fromkeys(("OPTIONS", *self.methods)))


def _endpoints(*, subtrees: bool) -> dict[str, PathRoutes]:
    paths = dict.fromkeys(route.path for route in ROUTES if bool(route.variable) is subtrees)
    methods = [(method, route) for route in ROUTES for method in (route.method, *route.aliases)]
    return {path: PathRoutes(path, {method: each for method, each in methods if each.path == path}) for path in paths}


EXACT = _endpoints(subtrees=False)
SUBTREES = dict(sorted(_endpoints(subtrees=True).items(), key=lambda each: -len(each[0])))  # the longest match wins
_PARENTS = {path.removesuffix("/"): endpoint for path, endpoint in SUBTREES.items() if path.endswith("/")}


def find(request: Request) -> tuple[PathRoutes, str] | Reply:
    """Return the endpoint and the decoded rest of the path, or the reply to a path without one."""
    path, query = request.path, request.query
    if endpoint := EXACT.get(path):
        return endpoint, ""
    above, _, name = path.rpartition("/")
    if (endpoint := _PARENTS.get(above)) and _is_plain(name) and path not in _PARENTS:
        return endpoint, name
    return _find_unusual(request.method, path, query)


def _is_plain(name: str) -> bool:
    """Whether the last part of a path needs no decoding or cleaning."""
    return name not in {"", ".", ".."} and not name.lstrip(_PLAIN)


def _find_unusual(method: str, path: str, query: str) -> tuple[PathRoutes, str] | Reply:
    if not path.startswith("/"):
        path = _path_of_url(path)
    decoded = unquote_to_bytes(path).decode("utf-8", "surrogateescape")
    if not path or "\0" in decoded or BROKEN_ESCAPE.search(path):
        return _INVALID_PATH
    above, _, name = path.rpartition("/")
    if (endpoint := SUBTREES.get(above + "/")) and "%2f" in name.lower():  # a redirect would lead to another name
        return endpoint, decoded[len(endpoint.path) :]
    cleaned = _clean(decoded)
    if cleaned != decoded:
        return _redirect(method, cleaned, query) if _prints(path) else _INVALID_PATH
    if decoded in {"/", "/ui"}:
        return _redirect(method, "ui/", query)  # relative, because a proxy may serve the page below a path
    if endpoint := EXACT.get(decoded):
        return endpoint, ""
    for each in SUBTREES.values():
        if decoded.startswith(each.path):
            return each, decoded[len(each.path) :]
        if decoded + "/" == each.path:
            return _redirect(method, each.path, query)
    return error_reply(NotFound(_NO_ROUTE).with_code(ErrorCode.UNKNOWN_ROUTE)) if _prints(path) else _INVALID_PATH


def _path_of_url(target: str) -> str:
    """Return the path of a target in absolute form, or ``*``; empty if it is invalid."""
    try:
        return urlsplit(target).path or "/"
    except ValueError:
        return ""


def _prints(path: str) -> bool:
    """Whether all characters are printable, as Consul demands. Invalid UTF-8 counts as printable, as in Go."""
    return unquote_to_bytes(path).decode("utf-8", "replace").isprintable()


def _clean(path: str) -> str:
    """Clean like Go's ``path.Clean`` in ServeMux: single slashes, no dots, the final slash kept."""
    cleaned = posixpath.normpath("/" + path).replace("//", "/")
    return cleaned + "/" if path.endswith("/") and cleaned != "/" else cleaned


def _redirect(method: str, path: str, query: str) -> Reply:
    location = quote(path, safe=_PATH_SAFE, errors="surrogateescape") + (f"?{query}" if query else "")
    headers = {"Location": location}
    if method not in {"GET", "HEAD"}:
        return Reply(headers=headers, status=HTTPStatus.MOVED_PERMANENTLY)
    body = f'<a href="{escape(location)}">Moved Permanently</a>.\n\n'.encode()
    return Reply(Body(body), headers, content_type=_HTML, status=HTTPStatus.MOVED_PERMANENTLY)
